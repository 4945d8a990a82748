//! Suggests the closest known name for a misspelt one.

/// Returns the known name closest to `given`, if the difference is small enough to be a typo. Case, dashes
/// and underscores are ignored.
pub fn nearest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let normalize = |text: &str| text.to_lowercase().replace(['_', '-'], "");
    let given = normalize(given);
    let distance = |name: &str| strsim::damerau_levenshtein(&given, &normalize(name));
    let near = known.into_iter().map(|name| (distance(name), name)).filter(|(distance, name)| {
        // Otherwise any single letter would match a one-letter name.
        *distance <= 1 + name.len() / 4 && *distance < name.len()
    });
    near.min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typo_is_matched_and_an_unrelated_name_is_not() {
        let near = |given| nearest(given, ["hello", "hello-http", "a", "b"]);
        for (given, expected) in [("helo", "hello"), ("hlelo", "hello"), ("HelloHttp", "hello-http")] {
            assert_eq!(near(given), Some(expected), "{given}");
        }
        for given in ["nobody", "c", "help-me"] {
            assert_eq!(near(given), None, "{given}");
        }
        assert_eq!(nearest("hello", []), None);
    }
}
