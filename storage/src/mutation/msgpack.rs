//! Writes MessagePack (msgpack.org, "Specification"), with each number and length in its shortest form. This
//! encoder is hand-written because every write goes through it, and a generic serializer would cost as much
//! as all the other work for the record.

/// Marker of an array of up to [`FIX_ARRAY_MAX`] elements, without its length.
pub(super) const FIX_ARRAY: u8 = 0x90;
/// Maximum number of elements of an array whose length is encoded in its marker byte.
pub(super) const FIX_ARRAY_MAX: u32 = 15;
/// Marker of an array whose length takes 32 bits.
pub(super) const ARRAY_32: u8 = 0xdd;
/// Marker of a byte string whose length takes 8 bits.
pub(super) const BIN_8: u8 = 0xc4;
/// Marker of an unsigned number of 64 bits.
pub(super) const UINT_64: u8 = 0xcf;

/// Takes encoded bytes, in order.
type Sink<'o> = &'o mut dyn FnMut(&[u8]);

/// Appends encoded values to a buffer. If there is a sink, long strings are not copied into the buffer: the
/// sink receives the bytes buffered so far and then the string.
pub(super) struct Encoder<'o>(pub(super) &'o mut Vec<u8>, pub(super) Option<Sink<'o>>);

impl Encoder<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes a marker and the number behind it; the marker implies the number's width.
    fn number<const BYTES: usize>(&mut self, marker: u8, number: [u8; BYTES]) {
        self.0.reserve(1 + BYTES);
        self.0.push(marker);
        self.put(&number);
    }

    fn length(length: usize) -> u32 {
        u32::try_from(length).expect("a record's length has 32 bits")
    }

    /// Begins a mutation: an array of this many elements, the first of which is the opcode. Both take one
    /// byte.
    #[inline(always)]
    pub(super) fn mutation(&mut self, length: usize, opcode: u8) {
        debug_assert!(
            length <= FIX_ARRAY_MAX as usize && opcode <= 0x7f,
            "{length} elements, opcode {opcode}"
        );
        self.put(&[FIX_ARRAY | length as u8, opcode]);
    }

    /// Begins an array of this many elements.
    pub(super) fn array(&mut self, length: usize) {
        match Self::length(length) {
            length @ ..=FIX_ARRAY_MAX => self.0.push(FIX_ARRAY | length as u8),
            length => match u16::try_from(length) {
                Ok(length) => self.number(0xdc, length.to_be_bytes()),
                Err(_) => self.number(ARRAY_32, length.to_be_bytes()),
            },
        }
    }

    #[inline]
    pub(super) fn uint(&mut self, number: u64) {
        match number {
            0..=0x7f => self.0.push(number as u8),
            _ => self.long_uint(number),
        }
    }

    fn long_uint(&mut self, number: u64) {
        match number {
            0..=0xff => self.number(0xcc, [number as u8]),
            0x100..=0xffff => self.number(0xcd, (number as u16).to_be_bytes()),
            0x1_0000..=0xffff_ffff => self.number(0xce, (number as u32).to_be_bytes()),
            _ => self.number(UINT_64, number.to_be_bytes()),
        }
    }

    #[inline]
    pub(super) fn int(&mut self, number: i64) {
        match number {
            -0x20..=0x7f => self.0.push(number as u8),
            _ => self.long_int(number),
        }
    }

    fn long_int(&mut self, number: i64) {
        match number {
            0.. => self.long_uint(number as u64),
            -0x80..=-1 => self.number(0xd0, [number as u8]),
            -0x8000..=-0x81 => self.number(0xd1, (number as i16).to_be_bytes()),
            -0x8000_0000..=-0x8001 => self.number(0xd2, (number as i32).to_be_bytes()),
            _ => self.number(0xd3, number.to_be_bytes()),
        }
    }

    pub(super) fn float(&mut self, number: f64) {
        self.number(0xcb, number.to_be_bytes());
    }

    #[inline(always)]
    pub(super) fn bin(&mut self, bytes: &[u8]) {
        match u8::try_from(bytes.len()) {
            Ok(length) => self.put(&[BIN_8, length]),
            Err(_) => return self.long_bin(bytes),
        }
        self.put(bytes);
    }

    #[inline(never)]
    fn long_bin(&mut self, bytes: &[u8]) {
        match u16::try_from(bytes.len()) {
            Ok(length) => self.number(0xc5, length.to_be_bytes()),
            Err(_) => self.number(0xc6, Self::length(bytes.len()).to_be_bytes()),
        }
        let Some(sink) = &mut self.1 else { return self.put(bytes) };
        sink(self.0);
        sink(bytes);
        self.0.clear();
    }
}
