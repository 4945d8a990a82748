// Checks the Kysely dialects inside a component.
import { Connection as Postgres } from 'spin:postgres/postgres@4.0.0';
import { Connection as Sqlite } from 'spin:sqlite/sqlite@3.0.0';
import { type ControlledTransaction, type Generated, Kysely, sql } from 'kysely';
import type { app as application } from './app.js';
import { ConstraintError, DatabaseError, IndeterminateError, NotAppliedError } from './runtime/kysely/errors.js';
import { postgresDialect } from './runtime/kysely/postgres.js';
import { sqliteDialect } from './runtime/kysely/sqlite.js';

interface Tables {
  owners: { id: Generated<number>; name: string };
}

const databases: Record<string, Kysely<Tables>> = {
  sqlite: new Kysely({ dialect: sqliteDialect(() => Sqlite.open('default')) }),
  postgres: new Kysely({ dialect: postgresDialect(() => Postgres.open('default')) }),
};
let abandoned: ControlledTransaction<Tables>;

function equal(actual: unknown, expected: unknown) {
  const [left, right] = [actual, expected].map((value) =>
    JSON.stringify(value, (_, item) => (typeof item === 'bigint' ? `${item}n` : item)),
  );
  if (left !== right) throw new Error(`${left} is not ${right}`);
}

async function rejects(promise: Promise<unknown>, kind: { name: string }) {
  const error = await promise.then(
    () => new Error('no error'),
    (error) => error,
  );
  if (error.constructor !== kind) throw new Error(`expected ${kind.name}: ${error}\n${error.stack}`);
}

const add = (db: Kysely<Tables>, name: string) => db.insertInto('owners').values({ name }).executeTakeFirstOrThrow();
const names = async (db: Kysely<Tables>) =>
  (await db.selectFrom('owners').select('name').orderBy('id').execute()).map((owner) => owner.name);

async function checkTransactions(db: Kysely<Tables>, kind: string) {
  await db.schema
    .createTable('owners')
    .addColumn('id', kind === 'sqlite' ? 'integer' : 'serial', (column) => column.primaryKey())
    .addColumn('name', 'text', (column) => column.unique())
    .execute();
  const inserted = await add(db, 'ann');
  equal([inserted.insertId, inserted.numInsertedOrUpdatedRows], [kind === 'sqlite' ? 1n : undefined, 1n]);
  equal(await db.insertInto('owners').values({ name: 'bob' }).returning('id').execute(), [{ id: 2 }]);
  const update = sql`with one as (select 1 as n) update owners set name = name where name <> ' returning '`;
  equal((await update.execute(db)).numAffectedRows, 2n);

  const failing = db.transaction().execute(async (trx) => [await add(trx, 'lost'), await add(trx, 'ann')]);
  await rejects(failing, ConstraintError);
  const trx = await db.startTransaction().execute();
  const saved = await trx.savepoint('a "name"').execute();
  await rejects(add(saved, 'ann'), ConstraintError);
  await saved.rollbackToSavepoint('a "name"').execute();
  await add(saved, 'cy');
  await saved.releaseSavepoint('a "name"').execute();
  await trx.commit().execute();
  await Promise.all(['di', 'ed'].map((name) => db.transaction().execute((trx) => add(trx, name))));
  equal(await db.transaction().setAccessMode('read only').execute(names), ['ann', 'bob', 'cy', 'di', 'ed']);
  await rejects(sql`select nothing`.execute(db), DatabaseError);
  const owners = (await db.introspection.getTables()).find((table) => table.name === 'owners');
  equal(owners?.columns.length, 2);
}

async function checkValues(db: Kysely<Tables>, kind: string) {
  const samples: [string, unknown][] = [
    ['bigint', -5],
    ['bigint', -(2n ** 63n)],
    ['bigint', 2n ** 63n - 1n],
    ['float8', 0.1],
    ['text', "'é😀 ? $1"],
    ['text', null],
    [kind === 'sqlite' ? 'blob' : 'bytea', Uint8Array.of(0, 255)],
  ];
  if (kind === 'postgres') {
    samples.push(
      ['boolean', false],
      ['date', new Date('0050-02-01')],
      ['timestamptz', new Date('2024-02-29T01:02:03.456Z')],
      ['time', '01:02:03.5'],
      ['interval', '1 months -2 days -3 microseconds'],
      ['numeric', '12.50'],
      ['jsonb', { a: [1, 'é'] }],
      ['int[]', [1, null, -3]],
      ['bigint[]', [-1, 2n ** 62n]],
      ['text[]', ['a"b', null]],
    );
  }
  for (const [type, value] of samples) {
    const { rows } = await sql`select cast(${value} as ${sql.raw(type)}) as value`.execute(db);
    equal(rows, [{ value }]);
  }
  if (kind === 'sqlite') {
    await rejects(sql`select ${2n ** 63n}`.execute(db), RangeError);
    return rejects(sql`select ${new Date()}`.execute(db), TypeError);
  }
  await rejects(sql`select point(1, 2)`.execute(db), DatabaseError);
  const ignoringAnError = db.transaction().execute((trx) => add(trx, 'ann').catch(() => {}));
  await rejects(ignoringAnError, NotAppliedError);
}

async function runStep(kind: string, step: string) {
  const db = databases[kind];
  if (step === 'all') {
    await checkTransactions(db, kind);
    await checkValues(db, kind);
  } else if (step === 'abandon') {
    abandoned = await db.startTransaction().execute();
    await add(abandoned, 'lost');
  } else if (step === 'resume') {
    await rejects(add(abandoned, 'lost too'), NotAppliedError);
    equal((await names(db)).length, 5);
  } else if (step === 'disconnect') {
    const terminate = sql`select pg_terminate_backend(pg_backend_pid())`;
    const transaction = db.transaction().execute((trx) => terminate.execute(trx));
    await rejects(transaction, IndeterminateError);
    equal((await names(db)).length, 5);
  } else {
    await rejects(names(db), NotAppliedError);
  }
}

/** Serves the checks. The response is `ok` or an error. */
export function addRoute(app: typeof application) {
  app.get('/checks/:kind/:step', (c) =>
    runStep(c.req.param('kind'), c.req.param('step')).then(
      () => c.text('ok'),
      (error) => c.text(`${error}\n${error.stack}`),
    ),
  );
}
