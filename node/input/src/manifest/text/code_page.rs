//! Guesses the legacy code page of a text that is not UTF-8.
//!
//! The guess is only shown in an error message, with one line decoded as a sample. It is never used to read a
//! file.

use encoding_rs::{BIG5, EUC_JP, EUC_KR, Encoding, GBK, KOI8_R, SHIFT_JIS, WINDOWS_1251, WINDOWS_1252};

/// Maximum number of bytes that are examined to guess the code page.
const CODE_PAGE_SAMPLE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of characters of the decoded sample line that an error shows.
const LINE_PREVIEW_CHARS_MAX: usize = 60;

/// A code page, with its display name and its `iconv` name.
pub(super) struct CodePage {
    pub(super) display_name: &'static str,
    pub(super) iconv_name: &'static str,
    encoding: &'static Encoding,
}

const fn new_code_page(name: &'static str, iconv: &'static str, encoding: &'static Encoding) -> CodePage {
    CodePage { display_name: name, iconv_name: iconv, encoding }
}

const WESTERN_CODE_PAGE: CodePage = new_code_page("Windows-1252", "CP1252", WINDOWS_1252);
const CYRILLIC_WINDOWS_CODE_PAGE: CodePage = new_code_page("Windows-1251", "CP1251", WINDOWS_1251);
const CYRILLIC_UNIX_CODE_PAGE: CodePage = new_code_page("KOI8-R", "KOI8-R", KOI8_R);
const JAPANESE_WINDOWS_CODE_PAGE: CodePage = new_code_page("Shift-JIS", "CP932", SHIFT_JIS);
const JAPANESE_UNIX_CODE_PAGE: CodePage = new_code_page("EUC-JP", "EUC-JP", EUC_JP);
const KOREAN_CODE_PAGE: CodePage = new_code_page("the Korean code page 949", "CP949", EUC_KR);
const SIMPLIFIED_CHINESE_CODE_PAGE: CodePage = new_code_page("GBK", "GBK", GBK);
const TRADITIONAL_CHINESE_CODE_PAGE: CodePage = new_code_page("Big5", "BIG5", BIG5);

/// The syllables that make up more than half of written Korean.
const FREQUENT_KOREAN_SYLLABLES: &str = "이다는의에을가고하를은지기사도한로서자리대나시어아스인라정수해일부전제공국장보관원과안동세상경유주구그들\
                               만여개비요적조성연선내모신화우오진마계";

impl CodePage {
    /// Decodes the start of a line in this code page, for display.
    pub(super) fn decode_preview(&self, line: &[u8]) -> String {
        self.encoding
            .decode_without_bom_handling(line)
            .0
            .trim()
            .chars()
            .take(LINE_PREVIEW_CHARS_MAX)
            .collect()
    }

    fn decode_non_ascii(&self, bytes: &[u8]) -> Option<String> {
        let text = self.encoding.decode_without_bom_handling_and_without_replacement(bytes)?;
        Some(text.chars().filter(|c| !c.is_ascii()).collect())
    }
}

/// Returns the code page that best fits `bytes`.
pub(super) fn guess_code_page(bytes: &[u8]) -> CodePage {
    // Sample whole lines, so that no two-byte character is split.
    let sample = match bytes.get(..CODE_PAGE_SAMPLE_BYTES_MAX) {
        Some(sample) => &sample[..sample.iter().rposition(|b| *b == b'\n').unwrap_or(sample.len())],
        None => bytes,
    };
    let kana = |c: char| matches!(c, '\u{3041}'..='\u{30fe}');
    for japanese in [JAPANESE_WINDOWS_CODE_PAGE, JAPANESE_UNIX_CODE_PAGE] {
        if japanese.decode_non_ascii(sample).is_some_and(|text| has_min_match_ratio(text.chars(), 3, kana)) {
            return japanese;
        }
    }
    // Letters of non-Latin scripts occur in runs, whereas accented letters occur among ASCII letters.
    let high: Vec<u8> = sample.iter().copied().filter(|b| *b >= 0x80).collect();
    let in_runs = sample.split(|b| *b < 0x80).map(<[u8]>::len).filter(|run| *run > 2).sum::<usize>();
    if in_runs * 2 < high.len() {
        return WESTERN_CODE_PAGE;
    }
    // Most letters are lower case, and each Cyrillic code page has those in one contiguous range.
    let mostly_in = |row: std::ops::RangeInclusive<u8>| {
        high.iter().filter(|b| row.contains(b)).count() * 4 > high.len() * 3
    };
    if mostly_in(0xe0..=0xff) {
        return CYRILLIC_WINDOWS_CODE_PAGE;
    }
    if mostly_in(0xc0..=0xdf) {
        return CYRILLIC_UNIX_CODE_PAGE;
    }
    // Chinese text also decodes as Korean, but rarely yields the common Korean syllables.
    if KOREAN_CODE_PAGE
        .decode_non_ascii(sample)
        .is_some_and(|text| has_min_match_ratio(text.chars(), 4, |c| FREQUENT_KOREAN_SYLLABLES.contains(c)))
    {
        return KOREAN_CODE_PAGE;
    }
    if SIMPLIFIED_CHINESE_CODE_PAGE.decode_non_ascii(sample).is_some() {
        SIMPLIFIED_CHINESE_CODE_PAGE
    } else {
        TRADITIONAL_CHINESE_CODE_PAGE
    }
}

/// Returns whether the fraction of `characters` that satisfy `predicate` is at least `1 / one_in`. Returns
/// `false` if `characters` is empty.
fn has_min_match_ratio(
    characters: impl Iterator<Item = char>,
    one_in: usize,
    predicate: fn(char) -> bool,
) -> bool {
    let (mut total, mut matching) = (0, 0);
    for character in characters {
        total += 1;
        matching += usize::from(predicate(character));
    }
    total > 0 && matching * one_in >= total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_pages_of_several_languages_are_detected() {
        for (text, page) in [
            ("name: Grüße aus Köln, déjà vu, año 5 €", WESTERN_CODE_PAGE),
            ("name: Сервис приветствия для Москвы", CYRILLIC_WINDOWS_CODE_PAGE),
            ("name: Сервис приветствия для Москвы", CYRILLIC_UNIX_CODE_PAGE),
            ("name: こんにちは世界のサービス", JAPANESE_WINDOWS_CODE_PAGE),
            ("name: こんにちは世界のサービス", JAPANESE_UNIX_CODE_PAGE),
            ("name: 안녕하세요 세계 서비스", KOREAN_CODE_PAGE),
            ("name: 你好世界，问候服务", SIMPLIFIED_CHINESE_CODE_PAGE),
            ("name: 奋丛挤皋", SIMPLIFIED_CHINESE_CODE_PAGE),
        ] {
            let (bytes, _, lossy) = page.encoding.encode(text);
            assert!(!lossy, "{text}");
            let found = guess_code_page(&bytes);
            assert_eq!(
                (found.display_name, found.decode_preview(&bytes)),
                (page.display_name, text.to_owned())
            );
        }
    }
}
