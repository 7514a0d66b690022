//! Finds out whether the rules of an OPA module read the `data` document, which only a bundle carries.
//!
//! OPA compiles each rule to a function `g0.data.PACKAGE.RULE` with the parameters `input` and `data`. A call to another
//! rule passes both on. Any other use of `data` reads it.

const HEADER_SIZE: usize = 8;
const CUSTOM_SECTION: u8 = 0;
const CODE_SECTION: u8 = 10;
const FUNCTION_NAMES: u8 = 1;
/// `local.get 0` and `local.get 1`. OPA emits no `nop` (0x01), so the second cannot be the end of another instruction.
const GET_INPUT: [u8; 2] = [0x20, 0];
const GET_DATA: [u8; 2] = [0x20, 1];

/// The name of a rule that reads `data`. `None` if there is none, or if the module does not name its functions.
pub(crate) fn rule_that_reads_data(module: &[u8]) -> Option<String> {
    let mut bodies = Vec::new();
    let mut names = Vec::new();
    for (id, mut section) in Reader(module.get(HEADER_SIZE..)?).sections() {
        if id == CODE_SECTION {
            bodies = (0..section.number()?).map(|_| section.bytes()).collect::<Option<_>>()?;
        } else if id == CUSTOM_SECTION && section.bytes()? == b"name" {
            let (_, mut functions) = section.sections().find(|(id, _)| *id == FUNCTION_NAMES)?;
            let count = functions.number()?;
            names = (0..count).map(|_| functions.number().zip(functions.bytes())).collect::<Option<_>>()?;
        }
    }
    // Imported functions have no bodies, and come first.
    let import_count = (names.last()?.0 + 1).checked_sub(bodies.len())?;
    names.into_iter().find_map(|(index, name)| {
        let rule = std::str::from_utf8(name).ok()?.strip_prefix("g0.data.")?;
        let body: &[u8] = bodies.get(index.checked_sub(import_count)?)?;
        body.windows(4).any(|code| code[2..] == GET_DATA && code[..2] != GET_INPUT).then(|| rule.to_owned())
    })
}

/// Reads WebAssembly's binary format.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// An unsigned LEB128 number of up to four bytes, which is enough for any module within the size limit.
    fn number(&mut self) -> Option<usize> {
        let mut number = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            number |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        // Linkers pad some numbers to five bytes.
        (self.byte()? == 0).then_some(number)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let size = self.number()?;
        let (bytes, rest) = self.0.split_at_checked(size)?;
        self.0 = rest;
        Some(bytes)
    }

    fn sections(mut self) -> impl Iterator<Item = (u8, Reader<'a>)> {
        std::iter::from_fn(move || Some((self.byte()?, Reader(self.bytes()?))))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Input, Policy, Settings, bundle::Bundle};

    #[test]
    fn a_module_that_reads_data_is_complete_only_in_its_bundle() {
        let settings = Settings { input: Input::Payload, ..Settings::default() };
        let bundle = include_bytes!("../tests/policies/storage.tar.gz");
        let bare = Policy::new(&Bundle::open(bundle).unwrap().module, &settings).unwrap();
        assert!(bare.require_data().unwrap_err().to_string().contains("storage.deny"));
        Policy::new(bundle, &settings).unwrap().require_data().unwrap();
    }

    #[test]
    fn a_rule_that_uses_other_rules_reads_no_data() {
        assert_eq!(super::rule_that_reads_data(include_bytes!("../tests/policies/prompts.wasm")), None);
        assert_eq!(super::rule_that_reads_data(include_bytes!("../tests/policies/pulse_limits.wasm")), None);
    }
}
