//! Decodes Polymorph Data Encoding (PDE), the journal's binary format.
//! Rejects input that the encoder cannot produce.
//!
//! Invariant: no input makes the reader panic, allocate or read outside its slice, and the work is
//! linear in the slice's length. Errors carry a position, never content.

use super::{Ascii, Float, Integer, Object, Utc, Value, code};

/// Deepest nesting of objects that [`check`] accepts. Records nest once; the bound keeps hostile
/// input from costing more than its length.
pub const MAX_DEPTH: usize = 32;

/// The last type codes of their ranges: a UTC body of ten bytes, and an object with eight length
/// bytes.
const LAST_UTC_CODE: u8 = 107;
const LAST_OBJECT_CODE: u8 = 151;

/// Bytes that are not canonical PDE.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{kind} at byte {at}")]
pub struct Error {
    /// Offset of the offending value from where the outermost reader began.
    pub at: usize,
    /// The rule that the value violates.
    pub kind: ErrorKind,
}

/// The ways in which a value can be invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// The value needs more bytes than there are.
    #[error("truncated value")]
    PastEnd,
    /// The code is unassigned or one that journals do not use.
    #[error("unsupported type code {0}")]
    Code(u8),
    /// An integer or length takes more bytes than it needs.
    #[error("integer or length is not encoded in its minimal width")]
    NotMinimal,
    /// ASCII text with a byte above 127.
    #[error("text is not valid ASCII")]
    NotAscii,
    /// Text that is not valid UTF-8.
    #[error("text is not valid UTF-8")]
    NotUtf8,
    /// Objects nested deeper than [`MAX_DEPTH`].
    #[error("objects are nested too deeply")]
    TooDeep,
    /// Bytes are left where the values should have ended.
    #[error("unexpected trailing bytes")]
    LeftOver,
}

/// Reads values sequentially from a slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    input: &'a [u8],
    position: usize,
    /// The offset of `input` in the outermost reader's slice, for errors.
    base: usize,
}

impl<'a> Reader<'a> {
    /// Reads `input` from its first byte, which errors count as offset 0.
    pub fn new(input: &'a [u8]) -> Reader<'a> {
        Reader::nested(input, 0)
    }

    pub(crate) fn nested(input: &'a [u8], base: usize) -> Reader<'a> {
        Reader { input, position: 0, base }
    }

    /// Whether every byte was read.
    pub fn is_at_end(&self) -> bool {
        self.position == self.input.len()
    }

    /// Bytes read so far from this reader's own slice.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Reads the next value. An object's bounds are checked, but not its contents.
    ///
    /// # Errors
    /// [`Error`] at the value's first byte. The reader does not advance.
    #[inline]
    pub fn value(&mut self) -> Result<Value<'a>, Error> {
        let start = self.position;
        self.read().map_err(|kind| {
            self.position = start;
            self.error(kind)
        })
    }

    /// Asserts that nothing is left.
    ///
    /// # Errors
    /// [`ErrorKind::LeftOver`] at the first unread byte.
    pub fn finish(&self) -> Result<(), Error> {
        if self.is_at_end() { Ok(()) } else { Err(self.error(ErrorKind::LeftOver)) }
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error { at: self.base + self.position, kind }
    }

    #[inline]
    fn read(&mut self) -> Result<Value<'a>, ErrorKind> {
        let tag = self.take(1)?[0];
        // Each type has a range of codes. The offset within the range gives the width of the number
        // or length that follows, or the length of a short body.
        Ok(match tag {
            code::BOOL_NULL => Value::Bool(None),
            code::BOOL_TRUE => Value::Bool(Some(true)),
            code::BOOL_FALSE => Value::Bool(Some(false)),
            code::INT_NULL => Value::Int(None),
            code::INT_POSITIVE..code::INT_NEGATIVE => {
                let body = self.number(tag - code::INT_POSITIVE)?;
                Value::Int(Some(Integer::non_negative(body)))
            }
            code::INT_NEGATIVE..code::FLOAT_NULL => {
                let body = self.number(tag - code::INT_NEGATIVE)?;
                Value::Int(Some(Integer::negative(body)))
            }
            code::FLOAT_NULL => Value::Float(None),
            code::FLOAT_4 => Value::Float(Some(Float::Four(f32::from_le_bytes(self.array()?)))),
            code::FLOAT_8 => Value::Float(Some(Float::Eight(f64::from_le_bytes(self.array()?)))),
            code::BYTES_NULL..code::ASCII_NULL => Value::Bytes(self.sized(tag - code::BYTES_NULL)?),
            code::ASCII_NULL..code::UTF8_NULL => {
                let body = self.sized(tag - code::ASCII_NULL)?;
                Value::Ascii(match body {
                    None => None,
                    Some(bytes) => Some(ascii(bytes)?),
                })
            }
            code::UTF8_NULL..code::UTC_NULL => {
                let body = self.sized(tag - code::UTF8_NULL)?;
                Value::Utf8(match body {
                    None => None,
                    Some(bytes) => {
                        Some(std::str::from_utf8(bytes).map_err(|_| ErrorKind::NotUtf8)?)
                    }
                })
            }
            code::UTC_NULL => Value::Utc(None),
            code::UTC_2..=LAST_UTC_CODE => {
                let body = self.take(2 + usize::from(tag - code::UTC_2))?;
                Value::Utc(Utc::new(body))
            }
            code::OBJECT_NULL => Value::Object(None),
            code::OBJECT..=LAST_OBJECT_CODE => {
                let length = self.number(tag - code::OBJECT)?;
                let at = self.base + self.position;
                let body = self.take_long(length)?;
                Value::Object(Some(Object { body, at }))
            }
            other => return Err(ErrorKind::Code(other)),
        })
    }

    #[inline]
    fn take(&mut self, count: usize) -> Result<&'a [u8], ErrorKind> {
        let rest = &self.input[self.position..];
        let taken = rest.get(..count).ok_or(ErrorKind::PastEnd)?;
        self.position += count;
        Ok(taken)
    }

    fn take_long(&mut self, count: u64) -> Result<&'a [u8], ErrorKind> {
        self.take(usize::try_from(count).map_err(|_| ErrorKind::PastEnd)?)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ErrorKind> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// A number of `1 + wider` bytes.
    #[inline]
    fn number(&mut self, wider: u8) -> Result<u64, ErrorKind> {
        let bytes = self.take(1 + usize::from(wider))?;
        // A last byte of zero would not be needed, except for zero itself.
        if wider > 0 && bytes.last() == Some(&0) {
            return Err(ErrorKind::NotMinimal);
        }
        // Most numbers have one or two bytes, so a loop is faster than copying into an eight-byte
        // buffer.
        let number = |number, byte: &u8| number << 8 | u64::from(*byte);
        Ok(bytes.iter().rev().fold(0, number))
    }

    /// Reads the body of bytes or text.
    /// `distance` is the value's type code minus the null code of its type.
    #[inline]
    fn sized(&mut self, distance: u8) -> Result<Option<&'a [u8]>, ErrorKind> {
        match distance {
            0 => Ok(None),
            code::INLINE..code::ONE_LENGTH_BYTE => {
                self.take(usize::from(distance - code::INLINE)).map(Some)
            }
            _ => {
                let length = self.number(distance - code::ONE_LENGTH_BYTE)?;
                if length <= code::INLINE_MAX as u64 {
                    return Err(ErrorKind::NotMinimal);
                }
                self.take_long(length).map(Some)
            }
        }
    }
}

/// Checks that a slice contains only canonical values, including those in nested objects.
///
/// # Errors
/// [`Error`] at the first invalid value.
pub fn check(input: &[u8]) -> Result<(), Error> {
    check_nested(Reader::new(input))
}

/// Like [`check`], for a reader whose errors count from an earlier offset.
pub(crate) fn check_nested(outermost: Reader<'_>) -> Result<(), Error> {
    check_values(outermost, 0)
}

/// Validates the contents of a top-level object.
pub(crate) fn check_inside(object: Object<'_>) -> Result<(), Error> {
    check_values(object.values(), 1)
}

/// Recursion ends at [`MAX_DEPTH`], whatever the input.
fn check_values(mut values: Reader<'_>, depth: usize) -> Result<(), Error> {
    while !values.is_at_end() {
        let at = values.base + values.position;
        if let Value::Object(Some(object)) = values.value()? {
            if depth == MAX_DEPTH {
                let kind = ErrorKind::TooDeep;
                return Err(Error { at, kind });
            }
            check_values(object.values(), depth + 1)?;
        }
    }
    Ok(())
}

#[inline]
fn ascii(bytes: &[u8]) -> Result<Ascii<'_>, ErrorKind> {
    std::str::from_utf8(bytes).ok().and_then(Ascii::new).ok_or(ErrorKind::NotAscii)
}
