//! Converts a scenario's links to the links file that real nodes read.

use crate::link::{Class, LinkLine, WeatherLine};
use crate::schedule::{Medium, Net, Schedule};
use serde::Serialize;
use std::collections::BTreeMap;

/// The configuration of the emulated links at one point in a scenario, including current cuts and packet
/// loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The name and site number of each host.
    host_sites: Vec<(String, u32)>,
    link_settings: Net,
    /// Loss, duplication and reordering added to all links.
    pub weather: WeatherLine,
    /// Number of active cuts for each direction between two hosts.
    active_cuts_by_host_pair: BTreeMap<(String, String), u32>,
}

/// The file format of `orbweave up --links`.
#[derive(Serialize)]
struct LinksFile {
    seed: u64,
    weather: WeatherLine,
    default: LinkLine,
    link: Vec<LinkLine>,
}

impl Layout {
    /// Returns the initial link configuration of a schedule.
    pub fn of(schedule: &Schedule) -> Self {
        let group_sites = |group: &crate::schedule::Hosts| {
            (0..).zip(group.names()).map(|(k, name)| (name, group.site_of(k))).collect::<Vec<_>>()
        };
        Self {
            host_sites: schedule.hosts.iter().flat_map(group_sites).collect(),
            link_settings: schedule.links.clone(),
            weather: WeatherLine::default(),
            active_cuts_by_host_pair: BTreeMap::new(),
        }
    }

    /// Blocks traffic from the hosts in `from` to those in `to`. Cuts are reference-counted: each call must
    /// be undone separately.
    pub fn cut(&mut self, from: &[String], to: &[String]) {
        for pair in host_pairs(from, to) {
            *self.active_cuts_by_host_pair.entry(pair).or_default() += 1;
        }
    }

    /// Undoes one [`Layout::cut`] from the hosts in `from` to those in `to`.
    pub fn mend(&mut self, from: &[String], to: &[String]) {
        for pair in host_pairs(from, to) {
            if let Some(cuts) = self.active_cuts_by_host_pair.get_mut(&pair) {
                *cuts = cuts.saturating_sub(1);
            }
        }
        self.active_cuts_by_host_pair.retain(|_, cuts| *cuts > 0);
    }

    /// Blocks traffic in both directions between the hosts in `side` and all other hosts.
    pub fn split(&mut self, side: &[String]) {
        let others = self.hosts_outside(side);
        self.cut(side, &others);
        self.cut(&others, side);
    }

    /// Reverts one [`Layout::split`] of `side`.
    pub fn join(&mut self, side: &[String]) {
        let others = self.hosts_outside(side);
        self.mend(side, &others);
        self.mend(&others, side);
    }

    /// Removes all link cuts and partitions.
    pub fn mend_all(&mut self) {
        self.active_cuts_by_host_pair.clear();
    }

    fn hosts_outside(&self, side: &[String]) -> Vec<String> {
        self.host_sites.iter().map(|(name, _)| name).filter(|name| !side.contains(name)).cloned().collect()
    }

    /// Serializes the layout as a links file.
    pub fn to_toml(&self, seed: u64) -> Result<String, String> {
        let mut link = self.link_overrides();
        for (from, to) in self.active_cuts_by_host_pair.keys() {
            let (from, to) = (vec![from.clone()], vec![to.clone()]);
            link.push(LinkLine { from, to, contacts: Some(Vec::new()), ..LinkLine::default() });
        }
        let default = link_settings_for_medium(self.link_settings.between, self.link_settings.loss_ppm);
        let default =
            LinkLine { delay_ms: Some(self.link_settings.between_ms).filter(|ms| *ms > 0), ..default };
        toml::to_string(&LinksFile { seed, weather: self.weather, default, link }).map_err(|e| e.to_string())
    }

    /// Returns the links that differ from the inter-site default: those within a site, and those with
    /// measured round-trip times.
    fn link_overrides(&self) -> Vec<LinkLine> {
        let mut sites: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for (name, site) in &self.host_sites {
            sites.entry(*site).or_default().push(name.clone());
        }
        let inside = sites.values().filter(|hosts| hosts.len() > 1);
        let mut lines: Vec<LinkLine> = inside
            .map(|hosts| LinkLine {
                between: hosts.clone(),
                ..link_settings_for_medium(self.link_settings.inside, None)
            })
            .collect();
        if self.link_settings.matrix.is_some() {
            let all = (self.link_settings.round_trip_us.len() as u64).isqrt();
            let pairs = sites.iter().flat_map(|a| sites.iter().map(move |b| (a, b)));
            for ((a, from), (b, to)) in pairs.filter(|((a, _), (b, _))| a != b) {
                let entry = u64::from(*a) * all + u64::from(*b);
                let round_trip_us =
                    self.link_settings.round_trip_us.get(entry as usize).copied().unwrap_or(0);
                let delay_ms = Some(u64::from(round_trip_us).div_ceil(2_000));
                let between =
                    link_settings_for_medium(self.link_settings.between, self.link_settings.loss_ppm);
                lines.push(LinkLine { from: from.clone(), to: to.clone(), delay_ms, ..between });
            }
        }
        lines
    }
}

fn link_settings_for_medium(medium: Medium, loss_ppm: Option<u32>) -> LinkLine {
    let class = match medium {
        Medium::Lan => Class::Lan,
        Medium::Wan => Class::Wan,
        Medium::Orbit => Class::Orbit,
    };
    LinkLine { class: Some(class), loss_ppm, ..LinkLine::default() }
}

fn host_pairs(from: &[String], to: &[String]) -> Vec<(String, String)> {
    from.iter().flat_map(|a| to.iter().map(|b| (a.clone(), b.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_SITES: &str = "name = \"x\"\n[links]\nbetween = \"wan\"\nbetween-ms = 15\n[[hosts]]\nname = \"a\"\n\
                             count = 2\n[[hosts]]\nname = \"b\"\nsite = 1\n";

    fn to_table(layout: &Layout) -> toml::Table {
        layout.to_toml(7).expect("the layout serializes").parse().expect("the output is valid TOML")
    }

    #[test]
    fn links_within_a_site_override_the_default() {
        let schedule = Schedule::parse(TWO_SITES).expect("a scenario");
        let expected = "seed = 7\n[weather]\nloss-ppm = 0\nduplicate-ppm = 0\nreorder-ppm = 0\nreorder-ms = 0\n\
                        [default]\nclass = \"wan\"\ndelay-ms = 15\n[[link]]\nbetween = [\"a-0\", \"a-1\"]\nclass = \"lan\"\n";
        assert_eq!(to_table(&Layout::of(&schedule)), expected.parse().expect("TOML"));
    }

    #[test]
    fn cuts_are_counted_per_direction() {
        let mut layout = Layout::of(&Schedule::parse(TWO_SITES).expect("a scenario"));
        let uncut = layout.clone();
        let cut = |layout: &Layout| to_table(layout)["link"].as_array().map_or(0, Vec::len) - 1;
        let b = ["b".to_owned()];
        layout.split(&b);
        layout.cut(&b, &["a-0".to_owned()]);
        assert_eq!(cut(&layout), 4);
        layout.join(&b);
        assert_eq!(cut(&layout), 1);
        layout.mend_all();
        assert_eq!(layout, uncut);
    }
}
