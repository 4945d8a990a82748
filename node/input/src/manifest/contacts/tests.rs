mod profiles;

use super::*;
use orbweave_contact::Elements;

const SITE: &str = "site: { latitude: 47.37, longitude: -8.54, altitudeM: 408, minElevation: 12.5 }\n";
const WALKER: &str = "walker:\n  inclinationDeg: 53\n  altitudeKm: 550\n  planes: 72\n  \
                      satellitesPerPlane: 22\n  phasing: 39\n  epoch: 2026-11-27T00:00:00Z\n  plane: \
                      3\n  slot: 4\n";
const TLE: &str = "tle: |\n  ISS (ZARYA)\n  \
    1 25544U 98067A   24349.52694444  .00017111  00000-0  30535-3 0  9990\n  \
    2 25544  51.6393 160.4574 0007019 290.0943  69.9400 15.50219591486419\n";

/// One satellite's elements as CelesTrak published them on 30 July 2026: here as a TLE, and in `CSV` as an
/// OMM.
const LINES: &str = "1 25544U 98067A   26211.86173118  .00009023  00000+0  17005-3 0  9996\n\
                     2 25544  51.6314  83.9591 0007096 355.3737   4.7185 15.49272805578527\n";
const CSV: &str = "OBJECT_NAME,OBJECT_ID,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,ARG_OF_PERICENTER,\
                   MEAN_ANOMALY,EPHEMERIS_TYPE,CLASSIFICATION_TYPE,NORAD_CAT_ID,ELEMENT_SET_NO,REV_AT_EPOCH,BSTAR,\
                   MEAN_MOTION_DOT,MEAN_MOTION_DDOT\r\nISS \
                   (ZARYA),1998-067A,2026-07-30T20:40:53.573952,15.49272805,\
                   .0007096,51.6314,83.9591,355.3737,4.7185,0,U,25544,999,57852,.17005E-3,.9023E-4,0\r\n";

fn parse_contacts_file(text: &str) -> Result<LinkPlan, ManifestError> {
    parse_profile(text, Path::new("")).map(|profile| profile.plan)
}

fn parse_error(text: &str) -> String {
    parse_contacts_file(text).unwrap_err().to_string()
}

fn parse_elements(text: &str) -> Elements {
    match parse_contacts_file(text).map(|plan| plan.orbit) {
        Ok(Some(Orbit::Elements { line1, line2 })) => {
            Elements::parse_all(&format!("{line1}\n{line2}")).unwrap().remove(0)
        }
        other => panic!("{text}: {other:?}"),
    }
}

/// Renders the OMM in [`CSV`] in another format by applying `field` to each name and value.
fn render_omm(field: impl Fn(&str, &str) -> String) -> String {
    let mut rows = CSV.lines().map(|line| line.split(','));
    let (names, values) = (rows.next().unwrap(), rows.next().unwrap());
    names.zip(values).map(|(name, value)| field(name, value)).collect()
}

fn json_omm() -> String {
    let fields = render_omm(|name, value| match value.parse::<f64>() {
        Ok(number) => format!("\"{name}\":{number},"),
        Err(_) => format!("\"{name}\":\"{value}\","),
    });
    format!("[{{{}}}]", fields.trim_end_matches(','))
}

#[test]
fn each_field_is_converted_to_wire_units() {
    let plan = parse_contacts_file(SITE).unwrap();
    let site = plan.site.unwrap();
    assert_eq!((site.latitude_microdeg, site.longitude_microdeg), (47_370_000, -8_540_000));
    assert_eq!((site.altitude_m, site.min_elevation_millideg), (408, 12_500));
    assert!(!plan.is_scheduled());
    assert_eq!(parse_contacts_file(&SITE.replace("408", "408.5")).unwrap().site.unwrap().altitude_m, 409);
    let Some(Orbit::Walker(slot)) = parse_contacts_file(WALKER).unwrap().orbit else { panic!("no shell") };
    assert_eq!((slot.inclination_microdeg, slot.altitude_m, slot.slot), (53_000_000, 550_000, 4));
    assert_eq!(slot.epoch.to_string(), "2026-11-27 00:00:00");
    let Some(Orbit::Elements { line1, .. }) = parse_contacts_file(TLE).unwrap().orbit else {
        panic!("no elements")
    };
    assert!(line1.starts_with("1 25544U"), "the name line is not part of the elements: {line1}");
    let text = "passes:\n  - { begins: 2026-11-27T20:00:00Z, ends: 2026-11-27T22:10:00+02:00 }\n";
    let passes = parse_contacts_file(text).unwrap().passes.unwrap();
    assert_eq!(passes[0].ends.0 - passes[0].begins.0, 600_000, "the UTC offset is applied");
}

#[test]
fn every_omm_format_yields_the_same_elements_as_the_tle() {
    let xml = render_omm(|name, value| format!("<{name}>{value}</{name}>\n"));
    let pairs = render_omm(|name, value| format!("{name} = {value}\n"));
    let spreadsheet =
        CSV.replace(',', ";").replace("15.49272805", "15,49272805").replace(";51.6314", ";51,6314");
    let expected = parse_elements(LINES);
    for text in [
        CSV.to_owned(),
        spreadsheet,
        json_omm(),
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<ndm>\n<omm id=\"CCSDS_OMM_VERS\" \
             version=\"3.0\">{xml}</omm></ndm>\n"
        ),
        format!("CCSDS_OMM_VERS = 3.0\n{pairs}"),
        format!("omm: {}\n", json_omm().trim_matches(['[', ']'])),
        format!("tle: |\n  {}\n", CSV.replace("\r\n", "\n  ")),
    ] {
        assert_eq!(parse_elements(&text), expected, "{text}");
    }
    // A catalogue number that is too long for a TLE does not affect the orbit.
    let newer = parse_elements(&CSV.replace(",25544,", ",100123,"));
    assert_eq!((newer.catalog_number, newer.mean_motion), (100_123, expected.mean_motion));
}

#[test]
fn invalid_omm_is_reported() {
    assert!(
        parse_error(&CSV.replace(",0,U,", ",4,U,")).contains("EPHEMERIS_TYPE is \"4\""),
        "{}",
        parse_error(&CSV.replace(",0,U,", ",4,U,"))
    );
    assert!(
        parse_error(&CSV.replace("15.49272805", "fast")).contains("ISS (ZARYA), MEAN_MOTION is \"fast\"")
    );
    assert!(parse_error(&CSV.replace("BSTAR", "DRAG")).contains("BSTAR is missing"));
    assert!(parse_error(&CSV.replace("2026-07-30T", "30.07.2026 ")).contains("EPOCH is"));
    let row = CSV.lines().nth(1).unwrap();
    let two = parse_error(&format!("{CSV}{}\n", row.replace("ISS (ZARYA)", "CSS (TIANHE)")));
    assert!(two.contains("2 satellites (ISS (ZARYA), CSS (TIANHE)…)"), "{two}");
}

#[test]
fn tle_is_parsed_despite_changed_spaces_line_breaks_and_order() {
    let (line1, line2) = LINES.trim().split_once('\n').unwrap();
    let collapsed = LINES.replace("   ", " ").replace("  ", " ");
    let expected = parse_elements(LINES);
    for text in [
        format!("ISS (ZARYA)\n{LINES}"),
        collapsed.clone(),
        format!("{line2}\n{line1}\n"),
        format!("tle: >\n  ISS (ZARYA)\n  {line1}\n  {line2}\n"),
        format!("tle:\n  {line1}\n  {line2}\n"),
        format!("  {line1}  \n\n  {line2}"),
    ] {
        assert_eq!(parse_elements(&text), expected, "{text}");
    }
    // With few revolutions, a space separates the revolution number from the mean motion.
    let young = |checksum| format!("{line1}\n{}   12{checksum}\n", &line2[..63]);
    let young = (0..10).map(young).find(|text| parse_contacts_file(text).is_ok()).unwrap();
    assert_eq!(parse_elements(&young.replace("   ", " ").replace("  ", " ")), expected);
    let damaged = parse_error(&collapsed.replace("51.6314", "51.6315"));
    assert!(damaged.contains("spaces between its columns were lost"), "{damaged}");
}

#[test]
fn catalogue_notice_is_quoted_in_the_error() {
    assert_eq!(
        parse_error("No GP data found"),
        "manifest: expected orbital elements, but found \"No GP data found\": query the catalogue again, \
         later or with another catalogue number"
    );
    let not_updated = "GP data has not updated since your last successful download of GROUP=stations.\n\
                 Data is updated once every 2 hours.\n";
    assert!(parse_error(not_updated).contains("has not updated since"), "{}", parse_error(not_updated));
    assert!(
        parse_error(&format!("tle: |\n  {}", not_updated.replace('\n', "\n  ")))
            .starts_with("manifest:2:3: tle: expected orbital elements, but found")
    );
    assert!(
        parse_error("<!DOCTYPE html>\n<html><body class=\"a: b\">403</body></html>\n")
            .contains("this is a web page")
    );
    let many = format!("ISS (ZARYA)\n{LINES}").repeat(23);
    assert!(
        parse_error(&many).contains("23 satellites (ISS (ZARYA), ISS (ZARYA), ISS (ZARYA)…)"),
        "{}",
        parse_error(&many)
    );
}

#[test]
fn notice_with_a_colon_is_distinguished_from_a_misspelt_field() {
    for (text, quoted) in [
        ("Invalid query: \"CATNR=x\"\n", "Invalid query"),
        ("Invalid query: \"CATNR=x\" (x is not an integer)\n", "not an integer"),
        ("404: Not Found", "Not Found"),
        ("error: query: too many\n", "too many"),
        ("{\"error\":\"no such object\"}", "no such object"),
        ("[{\"error\":\"rate limit\"}]", "rate limit"),
        ("{\n  \"error\": {\n    \"message\": \"too many\"\n  }\n}\n", "too many"),
    ] {
        let error = parse_error(text);
        assert!(
            error.starts_with("manifest: expected orbital elements, but found") && error.contains(quoted),
            "{text}: {error}"
        );
    }
    assert!(parse_error("<p>Error: not found</p>\n").contains("this is a web page"));
    for text in [
        SITE.replace("site", "sit"),
        SITE.replace("site", "Site"),
        SITE.replace("site", "ground station"),
        SITE.replace("latitude", "lattitude"),
        TLE.replace("tle", "tel"),
        WALKER.replace("walker", "Walkr"),
        format!("status: active\n{SITE}"),
        "{\"status\": \"active\", \"passes\": []}".to_owned(),
    ] {
        assert!(parse_error(&text).contains("unknown field"), "{text}: {}", parse_error(&text));
    }
}

#[test]
fn passes_are_sorted_and_invalid_ones_are_reported_with_their_line() {
    let table = |passes: &[(&str, &str)]| {
        let pass = |(begins, ends): &(&str, &str)| {
            format!("  - {{ begins: 2026-11-27T{begins}:00Z, ends: 2026-11-27T{ends}:00Z }}\n")
        };
        format!("passes:\n{}", passes.iter().map(pass).collect::<String>())
    };
    let passes = parse_contacts_file(&table(&[("22:00", "22:10"), ("20:00", "20:10"), ("20:10", "20:20")]))
        .unwrap()
        .passes
        .unwrap();
    let hours: Vec<String> = passes.iter().map(|pass| pass.begins.to_string()[11..16].to_owned()).collect();
    assert_eq!(hours, ["20:00", "20:10", "22:00"]);
    assert_eq!(
        parse_error(&table(&[("22:00", "22:10"), ("20:10", "20:00")])),
        "manifest:3:5: passes[1]: the pass ends at 2026-11-27 20:00:00 UTC, but begins at 2026-11-27 \
         20:10:00: swap the two times, or correct the dates"
    );
    assert_eq!(
        parse_error(&table(&[("22:05", "22:15"), ("20:00", "20:10"), ("22:00", "22:10")])),
        "manifest:2:5: passes[0]: the pass begins at 2026-11-27 22:05:00 UTC, but passes[2] lasts until \
         2026-11-27 22:10:00: a node has only one contact at a time; merge the two passes, or end the \
         first one earlier"
    );
}

#[test]
fn outdated_elements_and_passes_produce_warnings() {
    let at = |text: &str| Rfc3339Time::from_str(text).unwrap().0;
    let warnings_at = |text: &str, now: &str| remarks(&parse_contacts_file(text).unwrap(), at(now));
    assert!(warnings_at(LINES, "2026-08-20T00:00:00Z").is_empty());
    assert_eq!(
        warnings_at(LINES, "2026-10-10T00:00:00Z"),
        ["the orbital elements are 2 months old (2026-07-30 20:40:53 UTC), and computed passes are off by \
             seconds to minutes: fetch newer ones"]
    );
    assert!(warnings_at(LINES, "2038-01-01T00:00:00Z")[0].contains("no pass can be computed"));
    assert!(warnings_at(LINES, "2020-01-01T00:00:00Z")[0].contains("check them and this machine's clock"));
    assert!(warnings_at(WALKER, "2038-01-01T00:00:00Z").is_empty(), "a Walker shell does not age");
    let passes = "passes:\n  - { begins: 2026-11-27T20:00:00Z, ends: 2026-11-27T20:10:00Z }\n";
    assert!(warnings_at(passes, "2026-11-27T20:05:00Z").is_empty());
    assert_eq!(
        warnings_at(passes, "2026-12-21T00:00:00Z"),
        ["all passes have ended, the last one 23 days ago (2026-11-27 20:10:00 UTC): add upcoming passes"]
    );
}

#[test]
fn elements_older_than_half_a_year_are_reported_as_useless() {
    let warning_at = |now: &str| {
        remarks(&parse_contacts_file(LINES).unwrap(), Rfc3339Time::from_str(now).unwrap().0).remove(0)
    };
    assert_eq!(
        warning_at("2032-08-20T00:00:00Z"),
        "the orbital elements are 6 years old (2026-07-30 20:40:53 UTC), and they are useless, because \
         the real passes occur at very different times: fetch newer ones"
    );
    assert!(warning_at("2027-01-20T00:00:00Z").contains("by seconds to minutes"));
    assert!(warning_at("2027-02-01T00:00:00Z").contains("useless"));
    assert!(warning_at("2020-01-01T00:00:00Z").contains("useless"));
}

#[test]
fn invalid_contacts_files_are_reported() {
    assert!(parse_error("{}").contains("specifies no contacts"), "{}", parse_error("{}"));
    let latitude = parse_error("site: { latitude: 91, longitude: 0, minElevation: 5 }\n");
    assert!(latitude.starts_with("manifest:1:7: site: ") && latitude.contains("latitude"), "{latitude}");
    assert!(
        parse_error("site: { latitude: north, longitude: 0, minElevation: 5 }\n").contains("site.latitude")
    );
    assert!(parse_error("site: { latitude: 1, longitude: 0, minElevation: -5 }\n").contains("elevation"));
    assert!(parse_error(&SITE.replace("408", "high")).contains("write 408 or 408.5"));
    assert!(parse_error("passes:\n  - { begins: yesterday, ends: today }\n").contains("RFC 3339"));
    assert!(
        parse_error("tle: |\n  1 25544U\n").contains("line 1"),
        "{}",
        parse_error("tle: |\n  1 25544U\n")
    );
    let changed = parse_error(&TLE.replace("51.6393", "51.6394"));
    assert!(changed.starts_with("manifest:2:3: tle: line 3") && changed.contains("checksum"), "{changed}");
    assert!(parse_error(&format!("{WALKER}{TLE}")).contains("both"));
    assert!(parse_error(&WALKER.replace("Deg: 53", "Deg: -53")).contains("walker: "));
    assert!(parse_error("orbit: here\n").contains("unknown field `orbit`"));
    let broken = parse_error(&format!("{TLE}site: [\n"));
    assert!(
        broken.contains("invalid YAML"),
        "a malformed contacts file is not mistaken for a catalogue download: {broken}"
    );
}
