//! Completion indexes as text: `0-3,5,7-9`. Two adjacent indexes are written as `0,1`.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::meta::annotation;

use crate::framework::ranges::{Ranges, length};

/// Annotation and label that carry a pod's index.
pub const INDEX: &str = "batch.kubernetes.io/job-completion-index";

pub fn index_of(pod: &Pod) -> Option<i32> {
    annotation(&pod.metadata, INDEX)?.parse().ok()
}

pub fn parse(text: &str) -> Ranges {
    let mut indexes = Ranges::default();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        if let (Ok(first), Ok(last)) = (first.parse::<i32>(), last.parse::<i32>())
            && first <= last
        {
            indexes.insert_range(first, last);
        }
    }
    indexes
}

pub fn render(indexes: &Ranges) -> String {
    let text = |(first, last): (i32, i32)| match length(first, last) {
        1 => first.to_string(),
        2 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    };
    let ranges: Vec<String> = indexes.iter().map(text).collect();
    ranges.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips() {
        for text in ["", "0", "0,1", "0-2", "0,2,4-9", "1,3"] {
            assert_eq!(render(&parse(text)), text);
        }
        assert_eq!(parse("0-2,5").count(), 4);
        assert_eq!(render(&parse("7,0-2,3,5-9,9-4")), "0-3,5-9");
    }

    #[test]
    fn huge_ranges_are_never_enumerated() {
        let mut all = parse("1-1999999999,2000000001-2147483647");
        assert_eq!(all.count(), 2_147_483_646);
        assert_eq!(all.count_common(&parse("0-4,1999999999-2000000002")), 7);
        let absent: Vec<i32> = all.absent_from(0).collect();
        assert_eq!(absent, [0, 2_000_000_000]);
        all.truncate(10);
        assert_eq!(render(&all), "1-9");
        assert!(all.contains(9) && !all.contains(10));
    }
}
