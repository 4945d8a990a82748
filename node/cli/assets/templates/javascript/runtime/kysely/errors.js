// The errors of the Kysely drivers. This module can also be imported in tests that run without WebAssembly.

/** The base of the drivers' errors. */
export class DatabaseError extends Error {
  name = 'DatabaseError';

  /**
   * @param {string} message
   * @param {number | string} [code] SQLite's extended result code, or PostgreSQL's SQLSTATE.
   */
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

/** The statement would violate a constraint. */
export class ConstraintError extends DatabaseError {
  name = 'ConstraintError';
}

/** Nothing of the transaction was applied, so it can be repeated. */
export class NotAppliedError extends DatabaseError {
  name = 'NotAppliedError';
}

/** The statement or the commit may have been applied. Check that before you repeat it. */
export class IndeterminateError extends DatabaseError {
  name = 'IndeterminateError';
}
