// A Kysely dialect for the databases in `uses.postgres`.
import { PostgresAdapter, PostgresIntrospector, PostgresQueryCompiler } from 'kysely';
import { Driver, narrow, outline, payloadOf } from './driver.js';
import { ConstraintError, DatabaseError, IndeterminateError, NotAppliedError } from './errors.js';

/**
 * A connection of `spin:postgres/postgres@4.0.0`.
 * @typedef {object} Handle
 * @property {(sql: string, parameters: any[]) => { columns: { name: string }[], rows: Value[][] }} query
 * @property {(sql: string, parameters: any[]) => bigint} execute
 */
/** @typedef {{ tag: string, val?: any }} Value */

/** The SQLSTATEs of a serialization failure and a deadlock. */
const CONFLICTS = ['40001', '40P01'];

/**
 * Creates the dialect. `open` is called at the first statement.
 * @param {() => Handle & Disposable} open
 * @returns {import('kysely').Dialect}
 */
export function postgresDialect(open) {
  return {
    createDriver: () => new Driver(backend(open)),
    createAdapter: () => new PostgresAdapter(),
    createIntrospector: (db) => new PostgresIntrospector(db),
    createQueryCompiler: () => new PostgresQueryCompiler(),
  };
}

/**
 * @param {() => Handle & Disposable} open
 * @returns {import('./driver.js').Backend}
 */
function backend(open) {
  /** @type {Handle & Disposable | undefined} */
  let handle;
  let hasFailed = false;
  return {
    begin: ({ isolationLevel: level, accessMode }) =>
      ['begin', level && `isolation level ${level}`, accessMode].filter(Boolean).join(' '),
    checkCommit() {
      // The server would roll back, and report success.
      if (hasFailed) throw new NotAppliedError('the transaction was rolled back, because one of its statements failed');
    },
    close: () => handle?.[Symbol.dispose](),
    run(sql, parameters) {
      try {
        handle ??= open();
        const result = run(handle, sql, parameters.map(toValue));
        hasFailed = false;
        return result;
      } catch (error) {
        const payload = payloadOf(error);
        hasFailed ||= payload.tag === 'query-failed';
        throw toError(payload);
      }
    },
  };
}

/**
 * @param {Handle} handle
 * @param {string} sql
 * @param {Value[]} parameters
 */
function run(handle, sql, parameters) {
  const { modifies, hasReturning } = outline(sql);
  // The interface returns either rows or their number.
  if (modifies && !hasReturning) return { rows: [], numAffectedRows: handle.execute(sql, parameters) };
  const { columns, rows } = handle.query(sql, parameters);
  const toEntry = (/** @type {Value} */ cell, /** @type {number} */ i) => {
    return [columns[i].name, fromValue(cell, columns[i].name)];
  };
  return {
    rows: rows.map((row) => Object.fromEntries(row.map(toEntry))),
    numAffectedRows: modifies ? BigInt(rows.length) : undefined,
  };
}

/**
 * Converts a parameter. The server converts text to the type that the statement needs.
 * @param {unknown} parameter
 * @returns {Value}
 */
function toValue(parameter) {
  if (parameter === null || parameter === undefined) return { tag: 'db-null' };
  if (parameter instanceof Uint8Array) return { tag: 'binary', val: parameter };
  if (!Array.isArray(parameter)) return { tag: 'str', val: toText(parameter) };
  const toItem = (/** @type {unknown} */ item) => (item === null || item === undefined ? undefined : toText(item));
  return { tag: 'array-str', val: Array.from(parameter, toItem) };
}

/** @param {unknown} value */
function toText(value) {
  if (value instanceof Date) return value.toISOString();
  if (value instanceof Uint8Array || Array.isArray(value)) throw new TypeError('an array cannot contain arrays or bytes');
  return typeof value === 'object' ? JSON.stringify(value) : String(value);
}

/**
 * @param {Value} cell
 * @param {string} column
 */
function fromValue({ tag, val }, column) {
  switch (tag) {
    case 'db-null':
      return null;
    case 'int8':
      // The type "char" of the system catalogues.
      return val ? String.fromCharCode(val & 0xff) : '';
    case 'int64':
      return narrow(val);
    case 'jsonb':
      return JSON.parse(new TextDecoder().decode(val));
    case 'date':
    case 'datetime': {
      const [year, month, day, hour = 0, minute = 0, second = 0, nanosecond = 0] = val;
      const date = new Date(Date.UTC(1970, 0, 1, hour, minute, second, nanosecond / 1e6));
      // `Date.UTC` would move the years up to 99 to the 20th century.
      date.setUTCFullYear(year, month - 1, day);
      return date;
    }
    case 'time': {
      const [hour, minute, second, nanosecond] = val;
      const clock = [hour, minute, second].map((number) => String(number).padStart(2, '0')).join(':');
      return nanosecond ? `${clock}.${String(nanosecond).padStart(9, '0').replace(/0+$/, '')}` : clock;
    }
    case 'interval':
      return `${val.months} months ${val.days} days ${val.micros} microseconds`;
    case 'array-int32':
    case 'array-int64':
    case 'array-decimal':
    case 'array-str':
      return Array.from(val, (item) => (typeof item === 'bigint' ? narrow(item) : (item ?? null)));
    case 'range-int32':
    case 'range-int64':
    case 'range-decimal':
    case 'unsupported':
      throw new DatabaseError(`the type of the column ${column} is not supported: cast it to text`);
    default:
      return val;
  }
}

/** @param {Value} error */
function toError({ tag, val }) {
  if (tag !== 'query-failed') {
    if (val.startsWith('unavailable:')) return new NotAppliedError(val);
    return /^(denied|parameter):/.test(val) ? new DatabaseError(val) : new IndeterminateError(val);
  }
  if (val.tag === 'text') return new DatabaseError(val.val);
  const { asText, code, detail } = val.val;
  const message = detail ? `${asText}\n${detail}` : asText;
  if (CONFLICTS.includes(code)) return new NotAppliedError(message, code);
  return code.startsWith('23') ? new ConstraintError(message, code) : new DatabaseError(message, code);
}
