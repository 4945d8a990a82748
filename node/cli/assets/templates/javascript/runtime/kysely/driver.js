// A Kysely driver, apart from what differs between the databases.
import { callNumber } from '../startup.js';
import { NotAppliedError } from './errors.js';

/** @import { DatabaseConnection, Driver as KyselyDriver } from 'kysely' */
/** @typedef {import('kysely').QueryResult<any>} Result */
/**
 * A connection of the node.
 * @typedef {object} Backend
 * @property {(sql: string, parameters: readonly unknown[]) => Result} run
 * @property {(settings: import('kysely').TransactionSettings) => string} begin Returns the statement.
 * @property {() => void} [checkCommit] Throws if the transaction cannot commit.
 * @property {() => void} close
 */

/** Comments and quoted texts match as a whole, so that the words in them are skipped. */
const TOKEN = /--[^\n]*|\/\*.*?\*\/|e'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|`[^`]*`|\$([a-z_]\w*|)\$.*?\$\1\$|([()]|\w+)/gis;
const MODIFYING = new Set(['insert', 'replace', 'update', 'delete', 'merge']);

/**
 * Statements block the instance, so a transaction that waited for another of the same instance would wait for
 * ever. The driver therefore provides one connection at a time.
 * @implements {KyselyDriver}
 */
export class Driver {
  #backend;
  #call = 0;
  /** Resolves when the connection that was requested last has been released. */
  #released = Promise.resolve();

  /** @param {Backend} backend */
  constructor(backend) {
    this.#backend = backend;
  }

  async init() {}

  async acquireConnection() {
    // A connection that an earlier call never released has lost its transaction.
    if (this.#call !== callNumber()) [this.#call, this.#released] = [callNumber(), Promise.resolve()];
    const previous = this.#released;
    let release = () => {};
    this.#released = new Promise((resolve) => {
      release = resolve;
    });
    const connection = new Connection(this.#backend, release);
    await previous;
    return connection;
  }

  /**
   * @param {Connection} connection
   * @param {import('kysely').TransactionSettings} settings
   */
  async beginTransaction(connection, settings) {
    connection.run(this.#backend.begin(settings));
  }

  /** @param {Connection} connection */
  async commitTransaction(connection) {
    try {
      this.#backend.checkCommit?.();
      connection.run('commit');
    } catch (error) {
      await this.rollbackTransaction(connection);
      throw error;
    }
  }

  /** @param {Connection} connection */
  async rollbackTransaction(connection) {
    // If the session is lost meanwhile, so is the transaction, but the node waits for another `rollback`.
    for (let attempt = 0; attempt < 2; attempt++) {
      try {
        connection.run('rollback');
        return;
      } catch {
        // This error would hide the one that caused the rollback.
      }
    }
  }

  savepoint = savepointCommand('savepoint');
  rollbackToSavepoint = savepointCommand('rollback to');
  releaseSavepoint = savepointCommand('release');

  /** @param {Connection} connection */
  async releaseConnection(connection) {
    connection.release();
  }

  async destroy() {
    this.#backend.close();
  }
}

/** @implements {DatabaseConnection} */
class Connection {
  #backend;
  #call = callNumber();

  /**
   * @param {Backend} backend
   * @param {() => void} release
   */
  constructor(backend, release) {
    this.#backend = backend;
    this.release = release;
  }

  /**
   * @param {string} sql
   * @param {readonly unknown[]} parameters
   */
  run(sql, parameters = []) {
    if (this.#call !== callNumber()) {
      throw new NotAppliedError('the call that started this query or transaction has ended: await it in that call');
    }
    return this.#backend.run(sql, parameters);
  }

  /** @param {import('kysely').CompiledQuery} query */
  async executeQuery({ sql, parameters }) {
    return this.run(sql, parameters);
  }

  /**
   * The interfaces return all rows together.
   * @param {import('kysely').CompiledQuery} query
   */
  async *streamQuery({ sql, parameters }) {
    yield this.run(sql, parameters);
  }
}

/** @param {string} command */
function savepointCommand(command) {
  return async (/** @type {DatabaseConnection} */ connection, /** @type {string} */ name) => {
    /** @type {Connection} */ (connection).run(`${command} "${name.replaceAll('"', '""')}"`);
  };
}

/**
 * Finds out what kind of statement a text is.
 * @param {string} sql
 */
export function outline(sql) {
  if (/^select\b/i.test(sql)) return { verb: 'select', modifies: false, hasReturning: false };
  const words = [];
  let depth = 0;
  for (const [, , word] of sql.matchAll(TOKEN)) {
    if (word === '(' || word === ')') depth += word === '(' ? 1 : -1;
    else if (word && depth === 0) words.push(word.toLowerCase());
  }
  const isVerb = (/** @type {string} */ word) => MODIFYING.has(word) || word === 'select' || word === 'values';
  const verb = (words[0] === 'with' ? words.find(isVerb) : words[0]) ?? '';
  return { verb, modifies: MODIFYING.has(verb), hasReturning: words.includes('returning') };
}

/**
 * Returns a 64-bit integer as a number, unless that would change it.
 * @param {bigint} integer
 */
export function narrow(integer) {
  const number = Number(integer);
  return Number.isSafeInteger(number) ? number : integer;
}

/**
 * Returns the variant that a WIT function has thrown, and throws anything else.
 * @param {unknown} error
 * @returns {{ tag: string, val?: any }}
 */
export function payloadOf(error) {
  const { payload } = Object(error);
  if (!payload) throw error;
  return payload;
}
