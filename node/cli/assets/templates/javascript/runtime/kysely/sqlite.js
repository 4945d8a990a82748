// A Kysely dialect for the databases in `uses.sqlite`.
import { SqliteAdapter, SqliteIntrospector, SqliteQueryCompiler } from 'kysely';
import { Driver, narrow, outline, payloadOf } from './driver.js';
import { ConstraintError, DatabaseError, IndeterminateError, NotAppliedError } from './errors.js';

/**
 * A connection of `spin:sqlite/sqlite@3.0.0`.
 * @typedef {object} Handle
 * @property {(sql: string, parameters: any[]) => { columns: string[], rows: { values: Value[] }[] }} execute
 * @property {() => bigint} changes
 * @property {() => bigint} lastInsertRowid
 */
/** @typedef {{ tag: string, val?: any }} Value */

const SQLITE_FULL = 13;
const SQLITE_CONSTRAINT = 19;

/**
 * Creates the dialect. `open` is called at the first statement.
 * @param {() => Handle & Disposable} open
 * @returns {import('kysely').Dialect}
 */
export function sqliteDialect(open) {
  return {
    createDriver: () => new Driver(backend(open)),
    createAdapter: () => new SqliteAdapter(),
    createIntrospector: (db) => new SqliteIntrospector(db),
    createQueryCompiler: () => new SqliteQueryCompiler(),
  };
}

/**
 * @param {() => Handle & Disposable} open
 * @returns {import('./driver.js').Backend}
 */
function backend(open) {
  /** @type {Handle & Disposable | undefined} */
  let handle;
  return {
    // Every transaction is serializable, so the isolation level does not matter.
    begin: ({ accessMode }) => (accessMode === 'read only' ? 'begin deferred' : 'begin immediate'),
    close: () => handle?.[Symbol.dispose](),
    run(sql, parameters) {
      try {
        handle ??= open();
        const { columns, rows } = handle.execute(sql, parameters.map(toValue));
        const { verb, modifies } = outline(sql);
        return {
          rows: rows.map(({ values }) => Object.fromEntries(values.map((cell, i) => [columns[i], fromValue(cell)]))),
          numAffectedRows: modifies ? handle.changes() : undefined,
          insertId: verb === 'insert' || verb === 'replace' ? handle.lastInsertRowid() : undefined,
        };
      } catch (error) {
        throw toError(payloadOf(error));
      }
    },
  };
}

/**
 * Converts a parameter. The bindings would trap on an invalid value.
 * @param {unknown} parameter
 * @returns {Value}
 */
function toValue(parameter) {
  if (parameter === null || parameter === undefined) return { tag: 'null' };
  if (parameter instanceof Uint8Array) return { tag: 'blob', val: parameter };
  if (typeof parameter === 'string') return { tag: 'text', val: parameter };
  if (typeof parameter === 'number' && !Number.isSafeInteger(parameter)) return { tag: 'real', val: parameter };
  if (typeof parameter !== 'number' && typeof parameter !== 'bigint' && typeof parameter !== 'boolean') {
    throw new TypeError('SQLite takes only numbers, bigints, booleans, strings, Uint8Arrays and null');
  }
  const integer = BigInt(parameter);
  if (BigInt.asIntN(64, integer) !== integer) throw new RangeError('an integer parameter has more than 64 bits');
  return { tag: 'integer', val: integer };
}

/** @param {Value} cell */
function fromValue({ tag, val }) {
  return tag === 'integer' ? narrow(val) : (val ?? null);
}

/** @param {Value} error */
function toError({ tag, val: text }) {
  if (tag === 'database-full') {
    return new DatabaseError('the database is full: delete rows, or raise its size', SQLITE_FULL);
  }
  if (tag !== 'io') return new DatabaseError('the database is not available: add it to `uses.sqlite` in the manifest');
  if (text.startsWith('unavailable:')) return new NotAppliedError(text);
  if (text.startsWith('indeterminate:')) return new IndeterminateError(text);
  const code = Number(/^sqlite (\d+):/.exec(text)?.[1]) || undefined;
  return code && code % 256 === SQLITE_CONSTRAINT ? new ConstraintError(text, code) : new DatabaseError(text, code);
}
