//! An account service that never creates or loses money, even if a replica crashes.
//!
//! | request | effect |
//! |---|---|
//! | `PUT /accounts/NAME?balance=100` | opens an account |
//! | `GET /accounts/NAME`, `GET /accounts` | returns one balance, or all balances and their sum |
//! | `PUT /transfers/ID?from=NAME&to=NAME&amount=5` | transfers an amount, once per ID |
//! | `GET /transfers/ID` | returns the state of a transfer |
//!
//! All requests are idempotent. A request must be retried after a 5xx, because it may or may not have taken
//! effect. [`ledger`] explains how a transfer survives a crash of the replica that started it.

mod ledger;
mod records;

use ledger::{Error, Ledger};
use records::{Account, State, Transfer};
use serve::{Guest, IncomingRequest, Method, ResponseOutparam};

/// Maximum opening balance and transfer amount. It ensures that the sum of all balances that a store can hold
/// fits in a `u64`.
const AMOUNT_MAX: u64 = 1_000_000_000_000;
const NAME_BYTES_MAX: usize = 64;

struct Accounts;

impl Guest for Accounts {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let (status, mut json) = match answer(&request.method(), &path) {
            Ok(answer) => answer,
            Err(error) => (error.status(), format!(r#"{{"error":"{error}"}}"#)),
        };
        json.push('\n');
        serve::respond(response_out, status, "application/json", json.as_bytes());
    }
}

fn answer(method: &Method, path: &str) -> Result<(u16, String), Error> {
    let route: Vec<&str> = path.split('?').next().unwrap_or_default().split('/').skip(1).collect();
    let ledger = Ledger::open()?;
    match (method, route.as_slice()) {
        (Method::Get, ["accounts"]) => {
            let accounts = ledger.accounts()?;
            let sum: u64 = accounts.iter().map(|(_, account)| account.balance).sum();
            let accounts: Vec<String> = accounts.iter().map(|(name, account)| shown(name, account)).collect();
            Ok((200, format!(r#"{{"accounts":[{}],"sum":{sum}}}"#, accounts.join(","))))
        }
        (Method::Get, ["accounts", name]) => Ok((200, shown(name, &ledger.account(is_name(name)?)?))),
        (Method::Put, ["accounts", name]) => {
            let account = ledger.open_account(is_name(name)?, amount(path, "balance")?)?;
            Ok((200, shown(name, &account)))
        }
        (Method::Get, ["transfers", id]) => Ok(outcome(id, &ledger.transfer(is_name(id)?)?)),
        (Method::Put, ["transfers", id]) => {
            let [from, to] = ["from", "to"].map(|name| serve::query(path, name).unwrap_or_default());
            let transfer = Transfer {
                state: State::Recorded,
                from: is_name(&from)?.to_owned(),
                to: is_name(&to)?.to_owned(),
                amount: amount(path, "amount")?,
            };
            if from == to {
                return Err(Error::Invalid("from and to must be two accounts"));
            }
            Ok(outcome(id, &ledger.begin(is_name(id)?, transfer)?))
        }
        _ => Err(Error::Unknown("route: see the first lines of the service's source")),
    }
}

fn is_name(text: &str) -> Result<&str, Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_name = (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_plain);
    is_name
        .then_some(text)
        .ok_or(Error::Invalid("names and ids have 1 to 64 letters, digits, '-', '_' and '.'"))
}

fn amount(path: &str, name: &str) -> Result<u64, Error> {
    let number = serve::query(path, name).and_then(|text| text.parse().ok());
    number
        .filter(|number| *number <= AMOUNT_MAX)
        .ok_or(Error::Invalid("balance and amount are whole numbers from 0 to 1000000000000"))
}

fn shown(name: &str, account: &Account) -> String {
    format!(r#"{{"account":"{name}","balance":{}}}"#, account.balance)
}

fn outcome(id: &str, transfer: &Transfer) -> (u16, String) {
    let Transfer { state, from, to, amount } = transfer;
    let status = if *state == State::Refused { 409 } else { 200 };
    let json =
        format!(r#"{{"transfer":"{id}","from":"{from}","to":"{to}","amount":{amount},"state":"{state}"}}"#);
    (status, json)
}

serve::export!(Accounts);
