use super::*;
use orbweave_contact::Elements;

const SITE: &str = "site: { latitude: 47.37, longitude: -8.54, altitudeM: 408, minElevation: 12.5 }\n";
const WALKER: &str = "walker:\n  inclinationDeg: 53\n  altitudeKm: 550\n  planes: 72\n  \
                      satellitesPerPlane: 22\n  phasing: 39\n  epoch: 2026-11-27T00:00:00Z\n  plane: \
                      3\n  slot: 4\n";
const TLE: &str = "tle: |\n  ISS (ZARYA)\n  \
    1 25544U 98067A   24349.52694444  .00017111  00000-0  30535-3 0  9990\n  \
    2 25544  51.6393 160.4574 0007019 290.0943  69.9400 15.50219591486419\n";

/// The same elements in the forms in which CelesTrak gave them on 30 July 2026.
const LINES: &str = "1 25544U 98067A   26211.86173118  .00009023  00000+0  17005-3 0  9996\n\
                     2 25544  51.6314  83.9591 0007096 355.3737   4.7185 15.49272805578527\n";
const CSV: &str = "OBJECT_NAME,OBJECT_ID,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,ARG_OF_PERICENTER,\
                   MEAN_ANOMALY,EPHEMERIS_TYPE,CLASSIFICATION_TYPE,NORAD_CAT_ID,ELEMENT_SET_NO,REV_AT_EPOCH,BSTAR,\
                   MEAN_MOTION_DOT,MEAN_MOTION_DDOT\r\nISS \
                   (ZARYA),1998-067A,2026-07-30T20:40:53.573952,15.49272805,\
                   .0007096,51.6314,83.9591,355.3737,4.7185,0,U,25544,999,57852,.17005E-3,.9023E-4,0\r\n";

fn said(text: &str) -> String {
    parse(text).unwrap_err().to_string()
}

fn elements_of(text: &str) -> Elements {
    match parse(text).map(|plan| plan.orbit) {
        Ok(Some(Orbit::Elements { line1, line2 })) => {
            Elements::parse_all(&format!("{line1}\n{line2}")).unwrap().remove(0)
        }
        other => panic!("{text}: {other:?}"),
    }
}

/// The message of [`CSV`] with each field written in another way.
fn written(field: impl Fn(&str, &str) -> String) -> String {
    let mut rows = CSV.lines().map(|line| line.split(','));
    let (names, values) = (rows.next().unwrap(), rows.next().unwrap());
    names.zip(values).map(|(name, value)| field(name, value)).collect()
}

fn json() -> String {
    let fields = written(|name, value| match value.parse::<f64>() {
        Ok(number) => format!("\"{name}\":{number},"),
        Err(_) => format!("\"{name}\":\"{value}\","),
    });
    format!("[{{{}}}]", fields.trim_end_matches(','))
}

#[test]
fn each_part_is_read_into_the_units_of_the_wire() {
    let plan = parse(SITE).unwrap();
    let site = plan.site.unwrap();
    assert_eq!((site.latitude_microdeg, site.longitude_microdeg), (47_370_000, -8_540_000));
    assert_eq!((site.altitude_m, site.min_elevation_millideg), (408, 12_500));
    assert!(!plan.is_scheduled());
    assert_eq!(parse(&SITE.replace("408", "408.5")).unwrap().site.unwrap().altitude_m, 409);
    let Some(Orbit::Walker(slot)) = parse(WALKER).unwrap().orbit else { panic!("no shell") };
    assert_eq!((slot.inclination_microdeg, slot.altitude_m, slot.slot), (53_000_000, 550_000, 4));
    assert_eq!(slot.epoch.to_string(), "2026-11-27 00:00:00");
    let Some(Orbit::Elements { line1, .. }) = parse(TLE).unwrap().orbit else { panic!("no elements") };
    assert!(line1.starts_with("1 25544U"), "the line with the name is none of the elements: {line1}");
    let text = "passes:\n  - { begins: 2026-11-27T20:00:00Z, ends: 2026-11-27T22:10:00+02:00 }\n";
    let passes = parse(text).unwrap().passes.unwrap();
    assert_eq!(passes[0].ends.0 - passes[0].begins.0, 600_000, "an offset counts");
}

#[test]
fn an_omm_says_what_the_two_lines_say_in_each_of_its_forms() {
    let xml = written(|name, value| format!("<{name}>{value}</{name}>\n"));
    let pairs = written(|name, value| format!("{name} = {value}\n"));
    let spreadsheet =
        CSV.replace(',', ";").replace("15.49272805", "15,49272805").replace(";51.6314", ";51,6314");
    let expected = elements_of(LINES);
    for text in [
        CSV.to_owned(),
        spreadsheet,
        json(),
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<ndm>\n<omm id=\"CCSDS_OMM_VERS\" \
             version=\"3.0\">{xml}</omm></ndm>\n"
        ),
        format!("CCSDS_OMM_VERS = 3.0\n{pairs}"),
        format!("omm: {}\n", json().trim_matches(['[', ']'])),
        format!("tle: |\n  {}\n", CSV.replace("\r\n", "\n  ")),
    ] {
        assert_eq!(elements_of(&text), expected, "{text}");
    }
    // A number for which two lines have no room changes no orbit.
    let newer = elements_of(&CSV.replace(",25544,", ",100123,"));
    assert_eq!((newer.catalog_number, newer.mean_motion), (100_123, expected.mean_motion));
}

#[test]
fn an_omm_that_cannot_be_used_is_named() {
    assert!(
        said(&CSV.replace(",0,U,", ",4,U,")).contains("EPHEMERIS_TYPE is \"4\""),
        "{}",
        said(&CSV.replace(",0,U,", ",4,U,"))
    );
    assert!(said(&CSV.replace("15.49272805", "fast")).contains("ISS (ZARYA), MEAN_MOTION is \"fast\""));
    assert!(said(&CSV.replace("BSTAR", "DRAG")).contains("BSTAR is missing"));
    assert!(said(&CSV.replace("2026-07-30T", "30.07.2026 ")).contains("EPOCH is"));
    let row = CSV.lines().nth(1).unwrap();
    let two = said(&format!("{CSV}{}\n", row.replace("ISS (ZARYA)", "CSS (TIANHE)")));
    assert!(two.contains("2 satellites (ISS (ZARYA), CSS (TIANHE)…)"), "{two}");
}

#[test]
fn two_lines_are_read_whatever_became_of_blanks_line_ends_and_order() {
    let (line1, line2) = LINES.trim().split_once('\n').unwrap();
    let collapsed = LINES.replace("   ", " ").replace("  ", " ");
    let expected = elements_of(LINES);
    for text in [
        format!("ISS (ZARYA)\n{LINES}"),
        collapsed.clone(),
        format!("{line2}\n{line1}\n"),
        format!("tle: >\n  ISS (ZARYA)\n  {line1}\n  {line2}\n"),
        format!("tle:\n  {line1}\n  {line2}\n"),
        format!("  {line1}  \n\n  {line2}"),
    ] {
        assert_eq!(elements_of(&text), expected, "{text}");
    }
    // A satellite with few revolutions behind it: their number stands apart.
    let young = |checksum| format!("{line1}\n{}   12{checksum}\n", &line2[..63]);
    let young = (0..10).map(young).find(|text| parse(text).is_ok()).unwrap();
    assert_eq!(elements_of(&young.replace("   ", " ").replace("  ", " ")), expected);
    let damaged = said(&collapsed.replace("51.6314", "51.6315"));
    assert!(damaged.contains("blanks between its columns were lost"), "{damaged}");
}

#[test]
fn what_a_catalogue_says_instead_of_elements_is_quoted() {
    assert_eq!(
        said("No GP data found"),
        "manifest: there are no elements, but \"No GP data found\": ask the catalogue again, later or for another number"
    );
    let waits = "GP data has not updated since your last successful download of GROUP=stations.\n\
                 Data is updated once every 2 hours.\n";
    assert!(said(waits).contains("has not updated since"), "{}", said(waits));
    assert!(
        said(&format!("tle: |\n  {}", waits.replace('\n', "\n  ")))
            .starts_with("manifest:2:3: tle: there are no elements, but")
    );
    assert!(
        said("<!DOCTYPE html>\n<html><body class=\"a: b\">403</body></html>\n")
            .contains("this is a web page")
    );
    let many = format!("ISS (ZARYA)\n{LINES}").repeat(23);
    assert!(
        said(&many).contains("23 satellites (ISS (ZARYA), ISS (ZARYA), ISS (ZARYA)…)"),
        "{}",
        said(&many)
    );
}

#[test]
fn a_notice_with_a_colon_is_quoted_and_a_misspelt_field_is_no_notice() {
    for (text, quoted) in [
        ("Invalid query: \"CATNR=x\"\n", "Invalid query"),
        ("Invalid query: \"CATNR=x\" (x is not an integer)\n", "not an integer"),
        ("404: Not Found", "Not Found"),
        ("error: query: too many\n", "too many"),
        ("{\"error\":\"no such object\"}", "no such object"),
        ("[{\"error\":\"rate limit\"}]", "rate limit"),
        ("{\n  \"error\": {\n    \"message\": \"too many\"\n  }\n}\n", "too many"),
    ] {
        let error = said(text);
        assert!(
            error.starts_with("manifest: there are no elements, but") && error.contains(quoted),
            "{text}: {error}"
        );
    }
    assert!(said("<p>Error: not found</p>\n").contains("this is a web page"));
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
        assert!(said(&text).contains("unknown field"), "{text}: {}", said(&text));
    }
}

#[test]
fn passes_may_be_in_any_order_and_what_is_wrong_with_one_is_named_with_its_line() {
    let table = |passes: &[(&str, &str)]| {
        let pass = |(begins, ends): &(&str, &str)| {
            format!("  - {{ begins: 2026-11-27T{begins}:00Z, ends: 2026-11-27T{ends}:00Z }}\n")
        };
        format!("passes:\n{}", passes.iter().map(pass).collect::<String>())
    };
    let passes =
        parse(&table(&[("22:00", "22:10"), ("20:00", "20:10"), ("20:10", "20:20")])).unwrap().passes.unwrap();
    let hours: Vec<String> = passes.iter().map(|pass| pass.begins.to_string()[11..16].to_owned()).collect();
    assert_eq!(hours, ["20:00", "20:10", "22:00"]);
    assert_eq!(
        said(&table(&[("22:00", "22:10"), ("20:10", "20:00")])),
        "manifest:3:5: passes[1]: it ends at 2026-11-27 20:00:00 UTC, and begins only at 2026-11-27 \
         20:10:00: swap the two, or correct the dates"
    );
    assert_eq!(
        said(&table(&[("22:05", "22:15"), ("20:00", "20:10"), ("22:00", "22:10")])),
        "manifest:2:5: passes[0]: it begins at 2026-11-27 22:05:00 UTC, and passes[2] goes on until \
         2026-11-27 22:10:00: a node has one contact at a time; join the two, or let the first end before"
    );
}

#[test]
fn what_is_of_no_use_any_more_is_remarked_upon() {
    let at = |text: &str| Time::from_str(text).unwrap().0;
    let remark = |text: &str, now: &str| remarks(&parse(text).unwrap(), at(now));
    assert!(remark(LINES, "2026-08-20T00:00:00Z").is_empty());
    assert_eq!(
        remark(LINES, "2026-10-10T00:00:00Z"),
        ["the elements are 2 months old (2026-07-30 20:40:53 UTC), and passes are computed wrongly by \
             seconds to minutes: fetch newer ones"]
    );
    assert!(remark(LINES, "2038-01-01T00:00:00Z")[0].contains("no pass can be computed"));
    assert!(remark(LINES, "2020-01-01T00:00:00Z")[0].contains("check them and this machine's clock"));
    assert!(remark(WALKER, "2038-01-01T00:00:00Z").is_empty(), "a shell does not age");
    let passes = "passes:\n  - { begins: 2026-11-27T20:00:00Z, ends: 2026-11-27T20:10:00Z }\n";
    assert!(remark(passes, "2026-11-27T20:05:00Z").is_empty());
    assert_eq!(
        remark(passes, "2026-12-21T00:00:00Z"),
        ["all passes are over, the last one since 23 days (2026-11-27 20:10:00 UTC): write those that come"]
    );
}

#[test]
fn elements_of_more_than_half_a_year_are_called_useless() {
    let remark = |now: &str| remarks(&parse(LINES).unwrap(), Time::from_str(now).unwrap().0).remove(0);
    assert_eq!(
        remark("2032-08-20T00:00:00Z"),
        "the elements are 6 years old (2026-07-30 20:40:53 UTC), and they are useless, as the real passes \
         come at quite other times: fetch newer ones"
    );
    assert!(remark("2027-01-20T00:00:00Z").contains("by seconds to minutes"));
    assert!(remark("2027-02-01T00:00:00Z").contains("useless"));
    assert!(remark("2020-01-01T00:00:00Z").contains("useless"));
}

#[test]
fn what_is_wrong_is_named() {
    assert!(said("{}").contains("says nothing"), "{}", said("{}"));
    let latitude = said("site: { latitude: 91, longitude: 0, minElevation: 5 }\n");
    assert!(latitude.starts_with("manifest:1:7: site: ") && latitude.contains("latitude"), "{latitude}");
    assert!(said("site: { latitude: north, longitude: 0, minElevation: 5 }\n").contains("site.latitude"));
    assert!(said("site: { latitude: 1, longitude: 0, minElevation: -5 }\n").contains("elevation"));
    assert!(said(&SITE.replace("408", "high")).contains("write 408 or 408.5"));
    assert!(said("passes:\n  - { begins: yesterday, ends: today }\n").contains("RFC 3339"));
    assert!(said("tle: |\n  1 25544U\n").contains("line 1"), "{}", said("tle: |\n  1 25544U\n"));
    let changed = said(&TLE.replace("51.6393", "51.6394"));
    assert!(changed.starts_with("manifest:2:3: tle: line 3") && changed.contains("checksum"), "{changed}");
    assert!(said(&format!("{WALKER}{TLE}")).contains("both"));
    assert!(said(&WALKER.replace("Deg: 53", "Deg: -53")).contains("walker: "));
    assert!(said("orbit: here\n").contains("unknown field `orbit`"));
    let broken = said(&format!("{TLE}site: [\n"));
    assert!(
        broken.contains("not YAML"),
        "what is written for a node is not taken for a catalogue's: {broken}"
    );
}
