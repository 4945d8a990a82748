//! Tests of `link`, `catalogue` and `satellite`.

use super::*;

fn capacity(link: &str) -> Result<LinkCapacity, String> {
    let profile = parse_profile(&format!("link: {{ {link} }}\n{SITE}"), Path::new(""));
    profile.map(|profile| profile.capacity).map_err(|error| error.to_string())
}

/// Returns the catalogue number and mean anomaly of the selected satellite, or the error.
fn select(catalogue: impl AsRef<[u8]>, satellite: &str) -> Result<(u32, f64), String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("contacts.yaml");
    std::fs::write(dir.path().join("all.txt"), catalogue).unwrap();
    std::fs::write(&file, format!("catalogue: all.txt\nsatellite: '{satellite}'\n")).unwrap();
    assert_eq!(catalogue_path(&file), Some(dir.path().join("all.txt")));
    let plan =
        read(&file).map_err(|error| error.to_string().replace(&format!("{}/", dir.path().display()), ""))?;
    let Some(Orbit::Elements { line1, line2 }) = plan.orbit else { panic!("no elements") };
    let elements = Elements::parse_all(&format!("{line1}\n{line2}")).unwrap().remove(0);
    Ok((elements.catalog_number, elements.mean_anomaly_deg))
}

/// Returns a named element set, `days_newer` days after the one in [`LINES`].
fn tle(name: &str, catalog_number: u32, days_newer: u32) -> String {
    let base = Elements::parse_all(LINES).unwrap().remove(0);
    let epoch_ns = base.epoch_ns + i128::from(days_newer) * 86_400_000_000_000;
    let elements = Elements { catalog_number, epoch_ns, mean_anomaly_deg: days_newer.into(), ..base };
    format!("{name:24}\n{}\n", elements.lines().unwrap().join("\n"))
}

#[test]
fn rates_and_budgets_are_parsed_in_the_usual_spellings() {
    for rate in [
        "2Mbit/s",
        "2 Mbps",
        "2mbps",
        "2Mb/s",
        "2000kbit/s",
        "0.002Gbit/s",
        "250kB/s",
        "250 KBps",
        "250000B/s",
    ] {
        assert_eq!(capacity(&format!("uplink: {rate}")).unwrap().uplink_bytes_per_s, Some(250_000), "{rate}");
    }
    let all = capacity("uplink: 9.6kbit/s, downlink: 1MiB/s, passBudget: 50MB").unwrap();
    assert_eq!((all.uplink_bytes_per_s, all.downlink_bytes_per_s), (Some(1_200), Some(1 << 20)));
    assert_eq!(all.pass_bytes_max, Some(50_000_000));
    for budget in ["64KiB", "64Ki", "65536", "64 KiB"] {
        assert_eq!(
            capacity(&format!("passBudget: {budget}")).unwrap().pass_bytes_max,
            Some(65_536),
            "{budget}"
        );
    }
    assert_eq!(parse_contacts_file("link: { uplink: 1MB/s }").unwrap(), LinkPlan::default());
}

#[test]
fn invalid_rates_and_budgets_are_reported_with_their_field() {
    for (link, expected) in [
        ("uplink: 0Mbit/s", "manifest:1:17: link.uplink: 0Mbit/s is out of bounds"),
        ("downlink: 1bit/s", "link.downlink: 1bit/s is out of bounds"),
        ("uplink: 99999999999999999999TB/s", "out of bounds"),
        ("uplink: 2000000", "not a valid data rate"),
        ("uplink: 2MB", "not a valid data rate"),
        ("uplink: -2Mbps", "not a valid data rate"),
        ("uplink: 2µbps", "not a valid data rate"),
        ("passBudget: 0", "omit the field"),
        ("passBudget: 64kB", "64KiB to"),
        ("passBudget: 50Mb", "write bytes"),
        ("uplnk: 2Mbps", "did you mean `uplink`?"),
    ] {
        let error = capacity(link).unwrap_err();
        assert!(error.contains(expected), "{link}: {error}");
    }
}

#[test]
fn satellite_is_selected_from_a_large_catalogue() {
    let all: String = (1_000..8_000).map(|n| tle(&format!("STARLINK-{n}"), 40_000 + n, 0)).collect();
    for (wanted, number) in [("starlink-1000", 41_000), ("STARLINK-7999", 47_999), ("44714", 44_714)] {
        assert_eq!(select(&all, wanted), Ok((number, 0.0)));
    }
    let unknown = select(&all, "Starlnk-7999").unwrap_err();
    let expected = "contacts.yaml:2:12: satellite: \"Starlnk-7999\" is not among the 7000 satellites in all.txt; \
                    the nearest matches are STARLINK-7999 (47999), ";
    assert!(unknown.starts_with(expected), "{unknown}");

    let file = tempfile::NamedTempFile::new().unwrap();
    for catalogue in [all, tle("A", 1, 0) + &tle("B", 2, 0)] {
        std::fs::write(&file, catalogue).unwrap();
        let error = read(file.path()).unwrap_err().to_string();
        assert!(error.contains("`catalogue: FILE` and `satellite: NAME-OR-NUMBER`"), "{error}");
    }
}

#[test]
fn damaged_tle_affects_only_its_own_satellite() {
    let changed = tle("CHANGED", 1, 0).replace("51.6314", "51.6315");
    let cut: String = tle("CUT", 2, 0).lines().take(2).map(|line| format!("{line}\n")).collect();
    let text = [changed, cut, tle("", 3, 0), tle("0 GOOD", 100_123, 0)].concat();
    let all = [b"\xff\xfb noise\n".as_slice(), text.as_bytes(), b"LAST\n1 00009U 98"].concat();
    for (wanted, number) in [("3", 3), ("good", 100_123), ("A0123", 100_123), ("100123", 100_123)] {
        assert_eq!(select(&all, wanted), Ok((number, 0.0)), "{wanted}");
    }
    for (wanted, expected) in [
        ("changed", "the entry of CHANGED (1) in all.txt is invalid: line 4: ends with checksum"),
        ("cut", "line 6: the other line of the element set is missing"),
        ("last", "is missing"),
    ] {
        let error = select(&all, wanted).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn newest_entry_is_used_and_a_shared_name_is_ambiguous() {
    let history = [tle("ISS (ZARYA)", 7, 1), tle("ISS (ZARYA)", 7, 3), tle("ISS (ZARYA)", 7, 2)].concat();
    let all = [history, tle("DEB", 8, 0), tle("DEB", 9, 0)].concat();
    assert_eq!(select(&all, "iss (zarya)"), Ok((7, 3.0)));
    for (wanted, expected) in [
        ("deb", "2 satellites in all.txt match \"deb\"; write the catalogue number of one: DEB (8), DEB (9)"),
        ("ISS", "the nearest matches are ISS (ZARYA) (7)"),
        ("Hubble Space Telescope", "write a name or catalogue number: DEB (8), DEB (9), ISS (ZARYA) (7)"),
    ] {
        let error = select(&all, wanted).unwrap_err();
        assert!(error.ends_with(expected), "{error}");
    }
}

#[test]
fn satellite_is_selected_from_every_omm_format() {
    let three = |entry: String| {
        let broken =
            entry.replace("ISS (ZARYA)", "BROKEN").replace("25544", "1").replace("15.49272805", "fast");
        let other = entry.replace("ISS (ZARYA)", "STARLINK-1 [DTC]").replace("25544", "100123");
        [broken, other, entry]
    };
    let (header, row) = CSV.split_once('\n').unwrap();
    let xml = render_omm(|name, value| format!("<{name}>{value}</{name}>\n"));
    let pairs = render_omm(|name, value| format!("{name} = {value}\n"));
    let csv = format!("{header}\n{}", three(row.to_owned()).concat());
    for text in [
        csv.clone(),
        format!("[{}]", three(json_omm().trim_matches(['[', ']']).to_owned()).join(",")),
        format!("<ndm>{}</ndm>", three(format!("<omm version=\"3.0\">{xml}</omm>")).concat()),
        three(format!("CCSDS_OMM_VERS = 3.0\n{pairs}")).concat(),
    ] {
        assert_eq!(select(&text, "25544"), Ok((25_544, 4.7185)), "{text}");
        assert_eq!(select(&text, "starlink-1 [dtc]"), Ok((100_123, 4.7185)), "{text}");
        assert!(select(&text, "broken").is_err(), "{text}");
    }
    let cut = &csv[..csv.rfind("E-3").unwrap()];
    assert!(select(cut, "25544").unwrap_err().contains("may be truncated"));
    assert!(select(cut, "100123").is_ok());
}

#[test]
fn unusable_catalogue_is_reported() {
    for (catalogue, expected) in [
        (b"".as_slice(), "all.txt is empty"),
        (b"No GP data found\n".as_slice(), "but found \"No GP data found\""),
        (b"PK\x03\x04....".as_slice(), "in all.txt, this is a ZIP archive"),
    ] {
        let error = select(catalogue, "1").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    for (text, expected) in [
        ("catalogue: missing.tle\nsatellite: 1\n".to_owned(), "catalogue: missing.tle cannot be read"),
        ("catalogue: .\nsatellite: 1\n".to_owned(), "not a regular file"),
        ("catalogue: all.tle\n".to_owned(), "add `satellite: NAME-OR-NUMBER`"),
        ("satellite: 1\n".to_owned(), "add `catalogue: FILE`"),
        ("catalog: all.tle\nsatellite: 1\n".to_owned(), "did you mean `catalogue`?"),
        (format!("catalogue: all.tle\n{TLE}"), "both `tle` and `catalogue`"),
    ] {
        assert!(parse_error(&text).contains(expected), "{}", parse_error(&text));
    }
}
