//! The operations on SQLite databases.

use super::Body::{Bytes, Lines};
use super::Token::Admin;
use super::{Operation, Parameter, schema};
use orbweave_api::sql::{DatabaseInfo, ImportResult, SqlBatch, SqlReply};
use orbweave_model::{NodeId, WorkloadName};

pub(super) fn all() -> Vec<Operation> {
    let owner = Parameter::new::<WorkloadName>("workload", "The workload that owns the database.");
    let store = Parameter::new::<String>("store", "The database's store: `sqlite:NAME`.").required();
    let aside = Parameter::new::<u64>("setAside", "The ID of data that was set aside, to read that.");
    let access = Parameter::new::<String>(
        "access",
        "`mirror` reads this zone's mirror. `restore` writes during a restore.",
    );
    let verify = Parameter::new::<bool>("verify", "Read every key, to find one that the store has lost.");
    let applied = Parameter::new::<bool>("applied", "List the migrations that have run.");
    let newest =
        Parameter::new::<bool>("newest", "With `access=mirror`: describe the newest whole copy of any node.");
    let copy_of = Parameter::new::<NodeId>("copyOf", "With `access=mirror`: read this node's whole copy.");
    let replace = Parameter::new::<bool>("replace", "Also replace a database that is not empty.");
    let migrations = Parameter::new::<String>(
        "migrations",
        "`run` or `record` the migrations that the file lacks, instead of refusing it.",
    );
    let restore = Parameter::new::<bool>(
        "restore",
        "The file is part of a restore, so neither migrations nor SQLite's integrity check refuse it.",
    );
    let read_only = Parameter::new::<bool>("readOnly", "Refuse statements that write.");
    let (file, statements) =
        ("/v1/store-data/{workload}/database/file", "/v1/store-data/{workload}/database/statements");
    vec![
        Operation::new("get", "/v1/store-data/{workload}/database", Admin, "Get the size of a database")
            .with(&[owner, store, aside, access, verify, applied, newest, copy_of])
            .json::<DatabaseInfo>(),
        Operation::new("get", file, Admin, "Export one version of a database")
            .with(&[owner, store, aside, access, copy_of])
            .returns(Bytes("An SQLite file.")),
        Operation::new("post", file, Admin, "Replace a database; after status 504 the outcome is unknown")
            .with(&[owner, store, access, replace, migrations, restore])
            .takes(Bytes("An SQLite file."))
            .json::<ImportResult>(),
        Operation::new("post", statements, Admin, "Run statements on one connection, until either body ends")
            .with(&[owner, store, aside, access, read_only])
            .takes(Lines(vec![schema::<SqlBatch>]))
            .returns(Lines(vec![schema::<SqlReply>])),
    ]
}
