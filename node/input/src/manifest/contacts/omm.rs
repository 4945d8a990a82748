//! Parses orbit mean-elements messages (OMM, CCSDS 502.0-B) in the formats that catalogues provide: JSON,
//! CSV, XML and `KEY = VALUE`. Satellites with six-digit catalogue numbers are published only as OMMs.

use crate::manifest::tree::{YamlNode, YamlValue};
use orbweave_contact::Elements;
use quick_xml::escape::unescape;
use quick_xml::events::Event;
use serde_json::Value;
use std::collections::BTreeMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The fields of one orbit mean-elements message (OMM), keyed by their standard names.
pub(super) type OmmFields = BTreeMap<String, String>;

/// Maximum size of a message in JSON or CSV. Real ones have less than 2 KiB.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of fields of a message in XML or `KEY = VALUE` form.
const MESSAGE_FIELDS_MAX: usize = 1_024;
/// Name of the mean motion field, whose presence identifies a text as an orbit mean-elements message (OMM).
const MEAN_MOTION_FIELD: &str = "MEAN_MOTION";
/// The fields of an orbit mean-elements message (OMM) that specify its reference system and model, each with
/// its supported values.
const SUPPORTED_VALUES_BY_FIELD: [(&str, &[&str]); 5] = [
    ("CENTER_NAME", &["EARTH"]),
    ("REF_FRAME", &["TEME"]),
    ("TIME_SYSTEM", &["UTC"]),
    ("MEAN_ELEMENT_THEORY", &["SGP4", "SGP/SGP4", "SGP"]),
    ("EPHEMERIS_TYPE", &["0", "1", "2", "3"]),
];

/// Returns whether `text` appears to contain an orbit mean-elements message (OMM).
pub(super) fn is_omm(text: &str) -> bool {
    text.contains(MEAN_MOTION_FIELD)
}

/// Returns whether `text` starts like a JSON object or array.
pub(super) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

/// Parses orbit mean-elements messages (OMMs) one at a time, so that a large catalogue needs little memory.
/// Skips invalid JSON objects; `omm_messages_from_tree` is the strict alternative.
pub(super) fn messages(text: &str) -> Box<dyn Iterator<Item = OmmFields> + '_> {
    if is_json(text) {
        return Box::new(parse_json_messages(text));
    }
    if text.trim_start().starts_with('<') {
        return Box::new(parse_xml_messages(text));
    }
    let header = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    match header.contains(MEAN_MOTION_FIELD).then(|| header.chars().find(|c| ",;\t".contains(*c))).flatten() {
        Some(separator) => Box::new(parse_csv_messages(text, separator)),
        None => Box::new(parse_key_value_messages(text)),
    }
}

/// Extracts the orbit mean-elements messages (OMMs) from a parsed JSON document. The result is empty if the
/// document contains none.
pub(super) fn omm_messages_from_tree(tree: &YamlNode) -> Vec<OmmFields> {
    let message = |node: &YamlNode| {
        let YamlValue::Map(entries) = &node.value else { return None };
        let fields = entries
            .iter()
            .filter_map(|(key, value)| Some((key.name.clone(), value.scalar_text()?.to_owned())));
        Some(fields.collect::<OmmFields>()).filter(|message| message.contains_key(MEAN_MOTION_FIELD))
    };
    match &tree.value {
        YamlValue::List(items) => items.iter().filter_map(message).collect(),
        _ => message(tree).into_iter().collect(),
    }
}

/// Parses each innermost JSON object separately, since a message has no nested objects.
fn parse_json_messages(text: &str) -> impl Iterator<Item = OmmFields> {
    let objects = text.split('{').filter_map(|part| Some(part.split_once('}')?.0));
    objects.filter(|fields| fields.len() <= MESSAGE_BYTES_MAX).filter_map(|fields| {
        let fields: BTreeMap<String, Value> = serde_json::from_str(&format!("{{{fields}}}")).ok()?;
        let fields = fields.into_iter().filter_map(|(name, value)| match value {
            Value::String(text) => Some((name, text)),
            Value::Number(number) => Some((name, number.to_string())),
            _ => None,
        });
        Some(fields.collect::<OmmFields>()).filter(|message| message.contains_key(MEAN_MOTION_FIELD))
    })
}

/// Parses XML by collecting the elements that contain text, up to the first syntax error. Each `omm` element starts
/// a new message.
fn parse_xml_messages(text: &str) -> impl Iterator<Item = OmmFields> {
    let mut reader = quick_xml::Reader::from_str(text);
    let (mut name, mut value) = (String::new(), String::new());
    let fields = std::iter::from_fn(move || {
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) => {
                    (name, value) =
                        (String::from_utf8_lossy(tag.local_name().as_ref()).into_owned(), String::new());
                    if name == "omm" {
                        return Some((name.clone(), String::new()));
                    }
                }
                Event::Text(text) => value += &text.decode().ok()?,
                Event::CData(text) => value += &text.decode().ok()?,
                Event::GeneralRef(entity) => {
                    value += &unescape(&format!("&{};", entity.decode().ok()?)).unwrap_or_default()
                }
                Event::End(_) if !value.trim().is_empty() => {
                    return Some((std::mem::take(&mut name), std::mem::take(&mut value).trim().to_owned()));
                }
                Event::Eof => return None,
                _ => {}
            }
        }
    });
    group_fields(fields.skip_while(|(name, _)| name != "omm"), "omm")
}

/// Groups fields into messages. Each field with the name `first_name` starts a new message.
fn group_fields<T: AsRef<str> + Into<String>>(
    fields: impl Iterator<Item = (T, T)>,
    first_name: &'static str,
) -> impl Iterator<Item = OmmFields> {
    let mut fields = fields.peekable();
    std::iter::from_fn(move || {
        let first = fields.next()?;
        let rest = std::iter::from_fn(|| fields.next_if(|(name, _)| name.as_ref() != first_name));
        let message = std::iter::once(first).chain(rest).take(MESSAGE_FIELDS_MAX);
        Some(message.map(|(name, value)| (name.into(), value.into())).collect())
    })
}

/// Parses CSV with a header row. If the separator is not a comma, as in some spreadsheet exports, commas are
/// read as decimal points.
fn parse_csv_messages(text: &str, separator: char) -> impl Iterator<Item = OmmFields> {
    let cells = move |line: &str| -> Vec<String> {
        let mut cells = vec![String::new()];
        let mut is_quoted = false;
        for character in line.trim().chars().take(MESSAGE_BYTES_MAX) {
            match character {
                '"' => is_quoted = !is_quoted,
                _ if character == separator && !is_quoted => cells.push(String::new()),
                ',' if separator != ',' => cells.last_mut().into_iter().for_each(|cell| cell.push('.')),
                _ => cells.last_mut().into_iter().for_each(|cell| cell.push(character)),
            }
        }
        cells
    };
    let mut rows = text.lines().filter(|line| !line.trim().is_empty()).map(cells);
    let names = rows.next().unwrap_or_default();
    rows.map(move |row| names.iter().map(|name| name.trim().to_owned()).zip(row).collect())
}

/// Parses `KEY = VALUE` lines, ignoring trailing units. Each `CCSDS_OMM_VERS` starts a new message.
fn parse_key_value_messages(text: &str) -> impl Iterator<Item = OmmFields> {
    let fields = text.lines().filter_map(|line| line.split_once('=')).map(|(key, value)| match key.trim() {
        // Brackets in a name are not a unit.
        key @ "OBJECT_NAME" => (key, value.trim()),
        key => (key, value.split('[').next().unwrap_or_default().trim()),
    });
    group_fields(fields, "CCSDS_OMM_VERS").filter(|message| message.contains_key(MEAN_MOTION_FIELD))
}

/// Returns the satellite's name or identifier, for display.
pub(super) fn satellite_name(message: &OmmFields) -> &str {
    ["OBJECT_NAME", "OBJECT_ID", "NORAD_CAT_ID"]
        .iter()
        .find_map(|key| message.get(*key))
        .map_or("?", String::as_str)
}

/// Converts an orbit mean-elements message (OMM) into the equivalent two-line element set.
pub(super) fn to_tle_lines(message: &OmmFields) -> Result<[String; 2], String> {
    for (field, supported) in SUPPORTED_VALUES_BY_FIELD {
        if let Some(value) =
            message.get(field).filter(|value| !supported.contains(&value.to_uppercase().as_str()))
        {
            return Err(format!("{field} is {value:?}, but only {} is supported", supported[0]));
        }
    }
    // Some catalogues include the TLE from which the other fields were derived.
    if let (Some(line1), Some(line2)) = (message.get("TLE_LINE1"), message.get("TLE_LINE2")) {
        return Ok([line1.clone(), line2.clone()]);
    }
    let text = |field: &str| message.get(field).ok_or_else(|| format!("the field {field} is missing"));
    let number = |field: &str| {
        let text = text(field)?;
        text.parse::<f64>().map_err(|_| format!("{field} is {text:?}, which is not a number"))
    };
    let epoch = text("EPOCH")?;
    let elements = Elements {
        name: satellite_name(message).to_owned(),
        catalog_number: message.get("NORAD_CAT_ID").and_then(|number| number.parse().ok()).unwrap_or(0),
        epoch_ns: parse_epoch_ns(epoch)
            .ok_or_else(|| format!("EPOCH is {epoch:?}, which is not a valid time"))?,
        bstar: number("BSTAR")?,
        inclination_deg: number("INCLINATION")?,
        node_deg: number("RA_OF_ASC_NODE")?,
        eccentricity: number("ECCENTRICITY")?,
        perigee_deg: number("ARG_OF_PERICENTER")?,
        mean_anomaly_deg: number("MEAN_ANOMALY")?,
        mean_motion: number(MEAN_MOTION_FIELD)?,
    };
    elements.lines().ok_or_else(|| "the values do not describe an orbit around the Earth".to_owned())
}

/// Parses an OMM timestamp, which is in UTC without a zone suffix, into nanoseconds since the Unix epoch.
fn parse_epoch_ns(text: &str) -> Option<i128> {
    let text = format!("{}Z", text.trim_end_matches('Z').replace(' ', "T"));
    Some(OffsetDateTime::parse(&text, &Rfc3339).ok()?.unix_timestamp_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_may_have_prefixes_comments_entities_and_cdata() {
        let xml = "<?xml version='1.0'?><!-- <omm><MEAN_MOTION>1</MEAN_MOTION></omm> --><ndm><n:omm id='a>b'>\
                   <OBJECT_NAME>R&amp;D &#49;</OBJECT_NAME><MEAN_MOTION units='rev/day'><![CDATA[15.5]]></MEAN_MOTION>\
                   </n:omm></ndm>";
        let all: Vec<OmmFields> = messages(xml).collect();
        assert_eq!(all.len(), 1);
        assert_eq!((satellite_name(&all[0]), all[0][MEAN_MOTION_FIELD].as_str()), ("R&D 1", "15.5"));
    }
}
