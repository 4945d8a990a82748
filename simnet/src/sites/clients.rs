//! The clients of a run with sites. They check each response against what was written.
//!
//! | checker | rule |
//! |---|---|
//! | `mirror-order` | no key of a node's mirror goes back, even after a crash |
//! | `mirror-age` | a mirror has every write and deletion that is older than its age |
//! | `mirror-truth` | a mirror shows nothing that its home does not have |
//! | `read-only` | a write to a mirror is refused, with the name of its home |
//! | `sales` | a site never lacks an acknowledged sale, nor has another site's |

use super::fleet::{CLOUD, Fleet, MIRROR, REQUEST_TIMEOUT, Response, STORE};
use super::{Checked, fail};
use crate::dice::Dice;
use orbweave_core::durability::StoreError;
use orbweave_core::register::{StoreOperation, StoreOutcome};
use orbweave_model::Wall;
use orbweave_model::uses::MIRROR_AGE_KEY;
use std::collections::BTreeMap;

const PRICE_KEY_COUNT: usize = 24;
/// The number of later writes of a key after which a failed one may still take effect.
const LATE_WRITES_MAX: usize = 4;
/// The precision of a mirror's age, in milliseconds.
const AGE_PRECISION_MS: u64 = 1_000;

/// One write of a price. Its value is its index in the history of its key.
#[derive(Debug, Clone, Copy)]
struct PriceWrite {
    is_deletion: bool,
    acknowledged_at: Option<Wall>,
}

#[derive(Debug)]
enum Request {
    WritePrice {
        key: usize,
        index: usize,
    },
    /// `shown` are the newest writes that any mirror had shown before.
    ReadHome {
        shown: Vec<usize>,
    },
    ReadMirror {
        is_own: bool,
    },
    WriteMirror,
    WriteSale(String),
    ReadSale(String),
}

pub(super) struct Clients {
    dice: Dice,
    /// The writes of each key. The first stands for the empty store.
    prices: Vec<Vec<PriceWrite>>,
    /// The newest write of each key that each host's own mirror has shown.
    shown_by_host: BTreeMap<usize, Vec<usize>>,
    /// The acknowledged sales of each site, with their times.
    pub sales: BTreeMap<String, BTreeMap<String, Wall>>,
    /// The requests in flight, with their hosts and start times.
    pending: BTreeMap<u64, (usize, Wall, Request)>,
    /// Set after a failed write of a price, so that a read finds out what became of it.
    must_read_home: bool,
    pub is_writing: bool,
    /// The time at which the last successful request of each kind started in each zone.
    pub last_success: BTreeMap<(String, &'static str), Wall>,
    pub counts: BTreeMap<&'static str, u64>,
}

fn price_keys() -> Vec<String> {
    (0..PRICE_KEY_COUNT).map(|key| format!("price-{key}")).collect()
}

fn number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

impl Clients {
    pub fn new(dice: Dice) -> Self {
        Self {
            dice,
            prices: vec![
                vec![PriceWrite { is_deletion: true, acknowledged_at: Some(Wall(0)) }];
                PRICE_KEY_COUNT
            ],
            shown_by_host: BTreeMap::new(),
            sales: BTreeMap::new(),
            pending: BTreeMap::new(),
            must_read_home: false,
            is_writing: true,
            last_success: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Checks the responses that have arrived, and sends some requests.
    pub fn step(&mut self, fleet: &mut Fleet) -> Checked {
        let now = fleet.cluster.wall();
        for id in self.pending.keys().copied().collect::<Vec<_>>() {
            let response = fleet.take_response(id);
            let is_lost = self.pending[&id].1 + 2 * REQUEST_TIMEOUT < now;
            if let Some(request) = (response.is_some() || is_lost).then(|| self.pending.remove(&id)).flatten()
            {
                self.check(
                    fleet,
                    request,
                    response.unwrap_or(Err(StoreError::Indeterminate(String::new()))),
                )?;
            }
        }
        if let Some(&host) = self.dice.pick(&fleet.up_in(CLOUD)) {
            self.use_home(fleet, host);
        }
        let sites: Vec<usize> = fleet.sites().iter().flat_map(|zone| fleet.up_in(zone)).collect();
        if let Some(&host) = self.dice.pick(&sites) {
            self.read_prices(fleet, host);
            self.use_till(fleet, host);
        }
        Ok(())
    }

    fn send(
        &mut self,
        fleet: &mut Fleet,
        host: usize,
        store: &str,
        operation: StoreOperation,
        request: Request,
    ) {
        let is_sale = matches!(request, Request::WriteSale(_) | Request::ReadSale(_));
        let workload = if is_sale { fleet.till_of(fleet.zone_of(host)) } else { fleet.prices.clone() };
        let id = fleet.send(host, (&workload, store), operation);
        self.pending.insert(id, (host, fleet.cluster.wall(), request));
    }

    fn use_home(&mut self, fleet: &mut Fleet, host: usize) {
        let key = self.dice.below(PRICE_KEY_COUNT as u64) as usize;
        let is_busy = |(.., of): &(_, _, Request)| matches!(of, Request::WritePrice { key: other, .. } if *other == key);
        if self.must_read_home || self.dice.below(8) == 0 {
            let newest = |key: usize| self.shown_by_host.values().map(|shown| shown[key]).max().unwrap_or(0);
            let shown = (0..PRICE_KEY_COUNT).map(newest).collect();
            self.must_read_home = false;
            self.send(fleet, host, STORE, StoreOperation::Get(price_keys()), Request::ReadHome { shown });
        } else if self.is_writing && !self.pending.values().any(is_busy) {
            let (index, is_deletion) = (self.prices[key].len(), self.dice.below(5) == 0);
            self.prices[key].push(PriceWrite { is_deletion, acknowledged_at: None });
            let change = (format!("price-{key}"), (!is_deletion).then(|| index.to_string().into_bytes()));
            self.send(
                fleet,
                host,
                STORE,
                StoreOperation::Set(vec![change]),
                Request::WritePrice { key, index },
            );
        }
    }

    pub fn read_prices(&mut self, fleet: &mut Fleet, host: usize) {
        if self.dice.below(100) == 0 {
            let write = StoreOperation::Set(vec![("intruder".into(), Some(Vec::new()))]);
            self.send(fleet, host, MIRROR, write, Request::WriteMirror);
        }
        let keys = [price_keys(), vec![MIRROR_AGE_KEY.into()]].concat();
        let is_own = fleet.own_mirror(host, &fleet.prices).is_some();
        self.send(fleet, host, MIRROR, StoreOperation::Get(keys), Request::ReadMirror { is_own });
    }

    fn use_till(&mut self, fleet: &mut Fleet, host: usize) {
        let zone = fleet.zone_of(host).to_owned();
        let sales = self.sales.entry(zone.clone()).or_default();
        let known = sales.keys().nth(self.dice.below(sales.len() as u64 + 1) as usize).cloned();
        match known.filter(|_| self.dice.below(2) == 0) {
            Some(sale) => self.send(
                fleet,
                host,
                STORE,
                StoreOperation::Get(vec![sale.clone()]),
                Request::ReadSale(sale),
            ),
            None if self.is_writing => {
                let sale = format!("sale-{}", fleet.cluster.last_command_id);
                let write = StoreOperation::Set(vec![(sale.clone(), Some(zone.into_bytes()))]);
                self.send(fleet, host, STORE, write, Request::WriteSale(sale));
            }
            None => {}
        }
    }

    /// Returns the oldest write of a key, from the write `from` on, that gives `value`. A write that failed
    /// may take effect after the next ones, and then counts as `from`.
    fn find_write(&self, key: usize, value: &Option<Vec<u8>>, from: usize) -> Option<usize> {
        let gives_value = |index: &usize| match value {
            Some(value) => number(value) == Some(*index as u64) && !self.prices[key][*index].is_deletion,
            None => self.prices[key][*index].is_deletion,
        };
        let is_late = |index: usize| self.prices[key][index].acknowledged_at.is_none() && gives_value(&index);
        let late = || (from.saturating_sub(LATE_WRITES_MAX)..from).any(is_late).then_some(from);
        (from..self.prices[key].len()).find(gives_value).or_else(late)
    }

    fn check(
        &mut self,
        fleet: &Fleet,
        (host, started, request): (usize, Wall, Request),
        response: Response,
    ) -> Checked {
        let (name, zone, now) = (&fleet.cluster.hosts[host].name, fleet.zone_of(host), fleet.cluster.wall());
        let kind = match (request, response) {
            (Request::WriteMirror, Err(StoreError::Refused(why))) if why.contains("read-only mirror") => {
                "refused-write"
            }
            (Request::WriteMirror, Ok(_)) => {
                return fail("read-only", format!("the mirror on {name} took a write"));
            }
            (request, Err(_)) => {
                self.must_read_home |= matches!(request, Request::WritePrice { .. });
                self.count("failed-request");
                return Ok(());
            }
            (Request::WritePrice { key, index }, Ok(_)) => {
                self.prices[key][index].acknowledged_at = Some(now);
                "price-write"
            }
            (Request::WriteSale(sale), Ok(_)) => {
                self.sales.entry(zone.to_owned()).or_default().insert(sale, now);
                "sale"
            }
            (Request::ReadSale(sale), Ok(outcome)) => {
                let is_expected = self.sales.get(zone).is_some_and(|sales| sales.contains_key(&sale));
                if is_expected && outcome != StoreOutcome::Values(vec![Some(zone.as_bytes().to_vec())]) {
                    return fail("sales", format!("{name} read {outcome:?} for the acknowledged {sale}"));
                }
                "sale-read"
            }
            (Request::ReadHome { shown }, Ok(StoreOutcome::Values(values))) => {
                if let Some(key) = (0..PRICE_KEY_COUNT)
                    .find(|key| self.find_write(*key, &values[*key], shown[*key]).is_none())
                {
                    return fail(
                        "mirror-truth",
                        format!("a mirror showed write {} of price-{key}, which its home lacks", shown[key]),
                    );
                }
                "home-read"
            }
            (Request::ReadMirror { is_own }, Ok(StoreOutcome::Values(values))) => {
                self.check_mirror((host, name), (started, is_own), &values)?;
                if is_own { "mirror-read" } else { "forwarded-read" }
            }
            (request, Ok(outcome)) => {
                return fail("protocol", format!("{name} responded to {request:?} with {outcome:?}"));
            }
        };
        self.count(kind);
        self.last_success.insert((zone.to_owned(), kind), started);
        Ok(())
    }

    fn check_mirror(
        &mut self,
        (host, name): (usize, &str),
        (at, is_own): (Wall, bool),
        values: &[Option<Vec<u8>>],
    ) -> Checked {
        let age_s = values.get(PRICE_KEY_COUNT).and_then(|age| number(age.as_ref()?)).unwrap_or(0);
        let as_of = Wall(at.0.saturating_sub(age_s * 1_000 + AGE_PRECISION_MS));
        let mut shown =
            self.shown_by_host.get(&host).filter(|_| is_own).cloned().unwrap_or(vec![0; PRICE_KEY_COUNT]);
        for (key, (value, shown)) in values.iter().zip(&mut shown).enumerate() {
            let is_older = |write: &PriceWrite| write.acknowledged_at.is_some_and(|at| at <= as_of);
            let (due, seen) =
                (self.prices[key].iter().rposition(is_older).unwrap_or(0), value.as_deref().and_then(number));
            if self.find_write(key, value, *shown).is_none() {
                return fail(
                    "mirror-order",
                    format!("price-{key} on {name} went back from write {shown} to {seen:?}"),
                );
            }
            let Some(index) = self.find_write(key, value, due.max(*shown)) else {
                return fail(
                    "mirror-age",
                    format!(
                        "price-{key} on {name} is {seen:?} at the age {age_s} s, but write {due} is older"
                    ),
                );
            };
            *shown = index;
        }
        if is_own {
            self.shown_by_host.insert(host, shown);
        }
        Ok(())
    }
}
