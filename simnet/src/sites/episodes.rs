//! What happens to a fleet of sites, and what must hold afterwards.
//!
//! | checker | rule |
//! |---|---|
//! | `home` | voters and replicas stay in their zone |
//! | `autonomy` | a cut-off site with most of its nodes runs its replicas, records sales and reads prices |
//! | `restore` | a lost site continues with every sale that its mirror had |
//! | `caught-up` | once links are back, every mirror equals its home |

use super::fleet::{CLOUD, FACTORY, MIRROR, SHIP, STORE};
use super::{Checked, SitesRun, fail};
use crate::link::Weather;
use orbweave_core::WorkloadSpec;
use orbweave_core::lineage::{ChangeIntent, Restore, new_data_id};
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreVoters};
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::WorkloadName;
use std::collections::BTreeMap;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(200);
const EPISODE_COUNT: usize = 6;
const REPLICAS: u32 = 2;
/// Time in which a site must work again, or its mirrors catch up.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(420);
const DAY: Duration = Duration::from_secs(86_400);

type Entries = BTreeMap<String, Vec<u8>>;

impl SitesRun {
    pub(super) fn run_episodes(&mut self) -> Checked {
        self.fleet.cluster.run(Duration::from_secs(40));
        self.fleet.deploy(REPLICAS);
        self.catch_up()?;
        for _ in 0..EPISODE_COUNT {
            let (spare, ferry) = (self.fleet.cluster.hosts.len() - 1, self.fleet.cluster.hosts.len() - 2);
            let (name, episode): (_, &dyn Fn(&mut Self) -> Checked) = match self.dice.below(8) {
                0 | 1 => ("long-outage", &Self::long_outage),
                2 if self.fleet.cluster.hosts[spare].life == 0 => ("lost-ship", &|run| run.lose_ship(spare)),
                3 if self.fleet.cluster.hosts[ferry].life == 0 => ("new-site", &|run| {
                    run.fleet.join(ferry);
                    run.catch_up()
                }),
                4 => ("long-failure", &Self::long_failure),
                _ => ("turbulence", &Self::turbulence),
            };
            self.clients.count(name);
            self.note(name);
            episode(self)?;
        }
        self.catch_up()
    }

    fn note(&mut self, what: &str) {
        self.log += &format!("{:9.3} EPISODE {what}\n", self.fleet.cluster.time().as_secs_f64());
    }

    fn pass(&mut self, seconds: u64) -> Checked {
        for _ in 0..Duration::from_secs(seconds).div_duration_f64(STEP) as u64 {
            self.fleet.cluster.run(STEP);
            self.clients.step(&mut self.fleet)?;
        }
        self.fleet.check_homes()
    }

    /// Runs until `check` passes, and fails with its last error otherwise.
    fn expect<T>(
        &mut self,
        checker: &'static str,
        check: impl Fn(&mut Self) -> Checked<Result<T, String>>,
    ) -> Checked<T> {
        let deadline = self.fleet.cluster.time() + RECOVERY_TIME_MAX;
        loop {
            match check(self)? {
                Ok(value) => return Ok(value),
                Err(why) if self.fleet.cluster.time() >= deadline => return fail(checker, why),
                Err(_) => self.pass(2)?,
            }
        }
    }

    fn call(
        &mut self,
        host: usize,
        store: (&WorkloadName, &str),
        operation: StoreOperation,
    ) -> Checked<Result<StoreOutcome, String>> {
        let id = self.fleet.send(host, store, operation);
        for _ in 0..10 {
            if let Some(response) = self.fleet.take_response(id) {
                return Ok(response.map_err(|error| {
                    format!("{} on {}: {error}", store.0, self.fleet.cluster.hosts[host].name)
                }));
            }
            self.pass(1)?;
        }
        fail("protocol", format!("{} did not respond", self.fleet.cluster.hosts[host].name))
    }

    fn read_all(&mut self, host: usize, store: (&WorkloadName, &str)) -> Checked<Result<Entries, String>> {
        let (mut entries, mut after) = (Entries::new(), None);
        loop {
            let (keys, next) = match self.call(host, store, StoreOperation::Keys(after))? {
                Ok(StoreOutcome::Keys(keys, next)) => (keys, next),
                other => return Ok(Err(format!("{other:?}"))),
            };
            for keys in keys.chunks(500) {
                match self.call(host, store, StoreOperation::Get(keys.to_vec()))? {
                    Ok(StoreOutcome::Values(values)) => {
                        entries.extend(
                            keys.iter().zip(values).filter_map(|(key, value)| Some((key.clone(), value?))),
                        );
                    }
                    other => return Ok(Err(format!("{other:?}"))),
                }
            }
            after = next;
            if after.is_none() {
                return Ok(Ok(entries));
            }
        }
    }

    /// Waits until a site runs its replicas, records a sale and reads prices.
    fn expect_working(&mut self, zone: &str) -> Checked {
        let since = self.fleet.cluster.wall();
        self.expect("autonomy", |run| {
            let hosts = run.fleet.up_in(zone).into_iter().map(|i| &run.fleet.cluster.hosts[i]);
            let running = hosts.flat_map(|host| host.instances.values()).filter(|of| of.running).count();
            let lacks = |kind: &&'static str| {
                run.clients.last_success.get(&(zone.to_owned(), *kind)).is_none_or(|at| *at < since)
            };
            Ok(match ["sale", "mirror-read"].into_iter().find(lacks) {
                Some(kind) => Err(format!("no {kind} succeeds in {zone}")),
                None if running != REPLICAS as usize => Err(format!("{zone} runs {running} replicas")),
                None => Ok(()),
            })
        })
    }

    fn heal(&mut self) {
        self.note("heal");
        self.fleet.cluster.heal();
        for i in self.fleet.in_service.clone() {
            self.fleet.cluster.hosts[i].slow_disk = None;
            self.fleet.cluster.start(i);
        }
    }

    /// Removes all faults, and waits until every mirror equals its home.
    fn catch_up(&mut self) -> Checked {
        self.heal();
        self.fleet.sites().iter().try_for_each(|zone| self.expect_working(zone))?;
        self.clients.is_writing = false;
        self.pass(11)?;
        for zone in self.fleet.sites() {
            let (till, prices) = (self.fleet.till_of(&zone), self.fleet.prices.clone());
            for (name, home, away) in [(&till, &*zone, CLOUD), (&prices, CLOUD, &*zone)] {
                let home = self.fleet.up_in(home)[0];
                let entries = self.expect("caught-up", |run| run.read_all(home, (name, STORE)))?;
                let mut sales = self.clients.sales.get(&zone).filter(|_| *name == till).into_iter().flatten();
                if let Some((sale, _)) = sales.find(|(sale, _)| !entries.contains_key(*sale)) {
                    return fail("sales", format!("{name} lacks the acknowledged {sale}"));
                }
                for host in self.fleet.up_in(away) {
                    self.expect("caught-up", |run| {
                        let mirrored = run.read_all(host, (name, MIRROR))?;
                        let host = &run.fleet.cluster.hosts[host].name;
                        Ok(mirrored.and_then(|of| {
                            match of
                                .keys()
                                .chain(entries.keys())
                                .find(|key| of.get(*key) != entries.get(*key))
                            {
                                Some(key) => Err(format!(
                                    "the mirror of {name} on {host} differs from its home in {key}"
                                )),
                                None => Ok(()),
                            }
                        }))
                    })?;
                }
            }
        }
        self.clients.is_writing = true;
        Ok(())
    }

    /// Crashes, slow disks, packet loss and cuts, in quick succession.
    fn turbulence(&mut self) -> Checked {
        let (hosts, weather) =
            (Vec::from_iter(self.fleet.in_service.clone()), self.fleet.cluster.faults.weather);
        for _ in 0..self.dice.between(8, 24) {
            let host = hosts[self.dice.below(hosts.len() as u64) as usize];
            let (zone, fault) = (self.fleet.hosts_of(self.fleet.zone_of(host)), self.dice.below(9));
            self.note(&format!("fault {fault} at {}", self.fleet.cluster.hosts[host].name));
            let cluster = &mut self.fleet.cluster;
            match fault {
                0 | 1 if cluster.hosts[host].is_up() => {
                    // What the mirror shows before the crash, it must show after it.
                    self.clients.read_prices(&mut self.fleet, host);
                    self.fleet.cluster.kill(host);
                }
                0..=2 => hosts.iter().for_each(|i| cluster.start(*i)),
                3 => cluster.partition(&zone),
                4 => zone.iter().filter(|other| **other != host).for_each(|other| {
                    cluster.cut(host, *other);
                    cluster.cut(*other, host);
                }),
                5 => cluster.partition(&[host]),
                6 => {
                    cluster.hosts[host].slow_disk = Some(Duration::from_millis(self.dice.between(200, 3_000)))
                }
                7 => cluster.set_weather(Weather { loss_ppm: self.dice.below(200_000) as u32, ..weather }),
                _ => cluster.heal(),
            }
            let seconds = self.dice.between(1, 12);
            self.pass(seconds)?;
        }
        self.fleet.cluster.set_weather(weather);
        self.heal();
        self.pass(20)
    }

    /// A node stays down for longer than the delay after which voters are replaced.
    fn long_failure(&mut self) -> Checked {
        let zone = if self.dice.below(2) == 0 { CLOUD } else { FACTORY };
        let host = self.fleet.hosts_of(zone)[self.dice.between(1, 2) as usize];
        self.fleet.cluster.kill(host);
        self.pass(340)?;
        self.catch_up()
    }

    /// Every site is cut off, and reboots after up to 400 days. The factory may do so without one of its nodes.
    fn long_outage(&mut self) -> Checked {
        self.catch_up()?;
        for zone in self.fleet.sites() {
            self.fleet.cluster.partition(&self.fleet.hosts_of(&zone));
        }
        let (seconds, days) = (self.dice.between(1, 60), [1, 20, 100, 400][self.dice.below(4) as usize]);
        self.pass(seconds)?;
        let hosts = self.fleet.in_service.clone();
        hosts.iter().for_each(|i| self.fleet.cluster.kill(*i));
        self.fleet.cluster.run(days * DAY);
        let broken = self.fleet.hosts_of(FACTORY).get(self.dice.below(5) as usize).copied();
        self.note(&format!("power on after {days} days, without host {broken:?}"));
        hosts.iter().filter(|i| Some(**i) != broken).for_each(|i| self.fleet.cluster.start(*i));
        self.fleet.sites().iter().try_for_each(|zone| self.expect_working(zone))?;
        self.pass(30)?;
        self.catch_up()
    }

    /// The ship is cut off and lost. A new machine continues from the mirror, and the old one may return.
    fn lose_ship(&mut self, spare: usize) -> Checked {
        self.catch_up()?;
        let (old, name, cloud) =
            (self.fleet.hosts_of(SHIP)[0], self.fleet.till_of(SHIP), self.dice.below(3) as usize);
        self.pass(5)?;
        self.fleet.cluster.partition(&[old]);
        self.pass(10)?;
        self.fleet.cluster.kill(old);
        self.fleet.in_service.remove(&old);
        self.fleet.cluster.heal();
        self.pass(15)?;
        self.fleet.join(spare);
        let mirror = self.expect("restore", |run| {
            Ok(run.fleet.own_mirror(cloud, &name).ok_or(format!("no mirror of {name}")))
        })?;
        let entries = self.expect("restore", |run| run.read_all(cloud, (&name, MIRROR)))?;
        let sales = self.clients.sales.entry(SHIP.into()).or_default();
        sales.retain(|sale, at| entries.contains_key(sale) || Some(*at) < mirror.as_of);
        self.submit_restore(cloud, &name, Restore { from: mirror.data_id, is_complete: false }, spare)?;
        self.pass(10)?;
        for entries in Vec::from_iter(entries).chunks(200) {
            let write = StoreOperation::Set(
                entries.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect(),
            );
            self.expect("restore", |run| run.call(cloud, (&name, "default@restore"), write.clone()))?;
        }
        self.submit_restore(cloud, &name, Restore { from: mirror.data_id, is_complete: true }, spare)?;
        self.catch_up()?;
        if self.dice.below(2) == 0 {
            self.note("the old ship returns");
            self.fleet.cluster.start(old);
            // Until it has heard of the restore, it is a site of its own.
            self.expect("restore", |run| {
                let is_fenced = run.fleet.cluster.hosts[old]
                    .up()
                    .is_some_and(|node| node.has_set_aside(&name, mirror.data_id));
                Ok(is_fenced.then_some(()).ok_or("the old ship has not set its data aside".to_owned()))
            })?;
            self.fleet.in_service.insert(old);
            self.clients.count("returned-ship");
            self.catch_up()?;
        }
        Ok(())
    }

    /// Submits a step of a restore, as `store restore` does.
    fn submit_restore(
        &mut self,
        host: usize,
        name: &WorkloadName,
        restore: Restore,
        spare: usize,
    ) -> Checked {
        let (spec, options) = self.expect("restore", |run| {
            let (cluster, node) =
                (&run.fleet.cluster, run.fleet.cluster.hosts[host].up().expect("the cloud is up"));
            let body = node.spec_of(name).unwrap_or_default();
            let (Ok(spec), Ok(mut options)) = (WorkloadSpec::decode(&body), WorkloadOptions::decode(&body))
            else {
                return Ok(Err(format!("the cloud does not know {name}")));
            };
            if let Some(stores) = options.stores.as_mut().filter(|_| !restore.is_complete) {
                let voters = node.choose_voters_by_labels(name, false, &spec.requires);
                if voters != [cluster.hosts[spare].id] {
                    return Ok(Err("the cloud does not choose the new machine as the voter".to_owned()));
                }
                let voters = stores.voters.with_forced_voters(voters);
                *stores =
                    StoreVoters { since: new_data_id(cluster.wall(), Some(stores.since), &voters), voters };
            }
            Ok(Ok((WorkloadSpec { generation: spec.generation + 1, ..spec }, options)))
        })?;
        self.note(&format!("{restore:?}"));
        let intent = ChangeIntent { restore: Some(restore), ..ChangeIntent::default() };
        let id = self.fleet.cluster.submit_change(host, name, (&spec, &options), intent);
        let reply = self.expect("restore", |run| {
            Ok(run.fleet.cluster.hosts[host].replies.get(&id).cloned().ok_or(String::new()))
        })?;
        reply.or_else(|why| fail("restore", why))
    }
}
