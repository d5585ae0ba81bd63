//! The fuzz entry function on damaged CIBs of several releases, without a fuzzer.
#![allow(clippy::unwrap_used)]

#[path = "../../../fuzz/entries/cib.rs"]
mod entries;

const CONSTRAINT: &str = r##"<constraints><rsc_location rsc="ms_drbd_r0" id="l"><rule role="Master" score="-INFINITY" id="r">
<expression attribute="#uname" operation="ne" value="alice" id="a"/><expression attribute="#uname" operation="ne" value="bob" id="b"/>
</rule></rsc_location></constraints>"##;

/// Xorshift; the seed is fixed, so a failure is found again.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % end.max(1) as u64).unwrap()
    }
}

#[test]
fn damaged_documents() {
    let texts: Vec<String> = ["1.1.15", "1.1.24", "2.0.5", "2.1.5", "2.1.7", "3.0.0"]
        .iter()
        .map(|name| {
            std::fs::read_to_string(format!("{}/tests/data/cib/{name}.xml", env!("CARGO_MANIFEST_DIR")))
                .unwrap()
        })
        .map(|text| text.replace("<constraints/>", CONSTRAINT))
        .collect();
    let mut numbers = Numbers(0x9e37_79b9_7f4a_7c15);
    for round in 0..3_000 {
        let mut bytes = texts[round % texts.len()].clone().into_bytes();
        for _ in 0..numbers.below(4) {
            let at = numbers.below(bytes.len());
            match numbers.below(4) {
                0 => bytes[at] = b"<>\"'&;/= x0"[numbers.below(11)],
                1 => drop(bytes.drain(at..(at + numbers.below(40)).min(bytes.len()))),
                2 => {
                    let part = bytes[at..(at + numbers.below(200)).min(bytes.len())].to_vec();
                    let to = numbers.below(bytes.len());
                    bytes.splice(to..to, part);
                }
                _ => bytes.truncate(at.max(1)),
            }
        }
        entries::cib(&bytes);
    }
}
