//! The settings of `cjson` that a script may change.

/// A table is a JSON array, even an empty one, if this field of its metatable is true.
pub(super) const ARRAY_MARK: &[u8] = b"__is_cjson_array";

/// What to do with numbers that JSON does not have (NaN and infinity).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Invalid {
    Refuse,
    Write,
    WriteNull,
}

/// The settings that a script may change.
#[derive(Clone, Copy)]
pub struct Settings {
    /// Whether a list with too many missing elements is encoded as an object. Otherwise it is refused.
    pub(super) converts_sparse: bool,
    /// A list is too sparse if its length exceeds this many times the number of its elements. 0: never.
    pub(super) sparse_ratio: i64,
    /// A list up to this length is never too sparse.
    pub(super) sparse_safe: i64,
    pub(super) encode_depth_max: i64,
    pub(super) decode_depth_max: i64,
    /// Maximum number of significant digits in an encoded number.
    pub(super) digits: i64,
    /// This setting has no effect in holdfast. It exists because scripts may set it.
    pub(super) keeps_buffer: bool,
    pub(super) encode_invalid: Invalid,
    /// Whether the decoder accepts numbers that are not valid JSON: `nan`, `inf`, and hexadecimal numbers.
    pub(super) decodes_invalid: bool,
    /// Whether the decoder gives each array the [`ARRAY_MARK`].
    pub(super) marks_arrays: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: 1000,
            decode_depth_max: 1000,
            digits: 14,
            keeps_buffer: true,
            encode_invalid: Invalid::Refuse,
            decodes_invalid: true,
            marks_arrays: false,
        }
    }
}
