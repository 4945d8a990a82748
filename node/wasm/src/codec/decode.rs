//! Decodes component model values from bytes.

use super::{CodecError, Reader};
use crate::limit;
use wasmtime::component::{Type, Val};

/// Decodes one value for each of `types`. Trailing bytes are an error.
pub fn decode(bytes: &[u8], types: &[Type]) -> Result<Vec<Val>, CodecError> {
    decode_values(bytes, types.iter())
}

/// Decodes the arguments of a function with the given parameters.
pub(crate) fn decode_params(bytes: &[u8], params: &[(String, Type)]) -> Result<Vec<Val>, CodecError> {
    decode_values(bytes, params.iter().map(|(_, ty)| ty))
}

fn decode_values<'t>(bytes: &[u8], types: impl Iterator<Item = &'t Type>) -> Result<Vec<Val>, CodecError> {
    let mut decoder = Decoder { reader: Reader::new(bytes), remaining_value_budget: limit::VALUES_MAX };
    let values = types.map(|ty| decoder.decode_value(ty, 0)).collect::<Result<_, _>>()?;
    decoder.reader.finish()?;
    Ok(values)
}

struct Decoder<'b> {
    reader: Reader<'b>,
    remaining_value_budget: usize,
}

impl Decoder<'_> {
    fn decode_value(&mut self, ty: &Type, depth: usize) -> Result<Val, CodecError> {
        if depth > limit::VALUE_DEPTH_MAX {
            return Err(CodecError::TooDeep);
        }
        self.remaining_value_budget =
            self.remaining_value_budget.checked_sub(1).ok_or(CodecError::TooMany)?;
        let inner = depth + 1;
        let reader = &mut self.reader;
        Ok(match ty {
            Type::Bool => Val::Bool(self.read_bool("bool")?),
            Type::U8 => Val::U8(reader.read_byte()?),
            Type::S8 => Val::S8(i8::from_le_bytes(reader.read_array()?)),
            Type::U16 => Val::U16(narrow_integer(reader.read_unsigned(16)?)?),
            Type::U32 => Val::U32(narrow_integer(reader.read_unsigned(32)?)?),
            Type::U64 => Val::U64(reader.read_unsigned(64)?),
            Type::S16 => Val::S16(narrow_integer(reader.read_signed(16)?)?),
            Type::S32 => Val::S32(narrow_integer(reader.read_signed(32)?)?),
            Type::S64 => Val::S64(reader.read_signed(64)?),
            Type::Float32 => Val::Float32(f32::from_le_bytes(reader.read_array()?)),
            Type::Float64 => Val::Float64(f64::from_le_bytes(reader.read_array()?)),
            Type::Char => Val::Char(reader.read_char()?),
            Type::String => Val::String(reader.read_string()?.to_owned()),
            Type::List(list) => {
                let len = reader.read_length()?;
                Val::List(self.decode_elements(&list.ty(), len, inner)?)
            }
            Type::FixedLengthList(list) => {
                let len = usize::try_from(list.len()).map_err(|_| CodecError::TooMany)?;
                Val::FixedLengthList(self.decode_elements(&list.ty(), len, inner)?)
            }
            Type::Record(record) => Val::Record(
                record
                    .fields()
                    .map(|field| Ok((field.name.to_owned(), self.decode_value(&field.ty, inner)?)))
                    .collect::<Result<_, CodecError>>()?,
            ),
            Type::Tuple(tuple) => {
                Val::Tuple(tuple.types().map(|ty| self.decode_value(&ty, inner)).collect::<Result<_, _>>()?)
            }
            Type::Variant(variant) => {
                let index = reader.read_length()?;
                let case = variant.cases().nth(index).ok_or(CodecError::Invalid("case of the variant"))?;
                Val::Variant(case.name.to_owned(), self.decode_case_payload(case.ty.as_ref(), inner)?)
            }
            Type::Enum(cases) => {
                let index = reader.read_length()?;
                Val::Enum(cases.names().nth(index).ok_or(CodecError::Invalid("case of the enum"))?.to_owned())
            }
            Type::Option(option) => Val::Option(match self.read_bool("option")? {
                false => None,
                true => Some(Box::new(self.decode_value(&option.ty(), inner)?)),
            }),
            Type::Result(result) => Val::Result(match self.read_bool("result")? {
                false => Ok(self.decode_case_payload(result.ok().as_ref(), inner)?),
                true => Err(self.decode_case_payload(result.err().as_ref(), inner)?),
            }),
            Type::Flags(flags) => {
                let names = flags.names();
                let bytes = reader.read_bytes(names.len().div_ceil(8))?;
                Val::Flags(decode_flags(bytes, names)?)
            }
            Type::Map(_) => return Err(CodecError::Unsupported("map")),
            Type::Own(_) | Type::Borrow(_) => return Err(CodecError::Unsupported("resource")),
            Type::Future(_) => return Err(CodecError::Unsupported("future")),
            Type::Stream(_) => return Err(CodecError::Unsupported("stream")),
            Type::ErrorContext => return Err(CodecError::Unsupported("error-context")),
        })
    }

    fn decode_elements(&mut self, ty: &Type, len: usize, depth: usize) -> Result<Vec<Val>, CodecError> {
        if len > self.remaining_value_budget {
            return Err(CodecError::TooMany);
        }
        // The length is untrusted, so preallocate no more elements than there are bytes remaining.
        let mut values = Vec::with_capacity(len.min(self.reader.remaining_len()));
        for _ in 0..len {
            values.push(self.decode_value(ty, depth)?);
        }
        Ok(values)
    }

    fn decode_case_payload(
        &mut self,
        ty: Option<&Type>,
        depth: usize,
    ) -> Result<Option<Box<Val>>, CodecError> {
        ty.map(|ty| self.decode_value(ty, depth).map(Box::new)).transpose()
    }

    fn read_bool(&mut self, type_name: &'static str) -> Result<bool, CodecError> {
        match self.reader.read_byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(CodecError::Invalid(type_name)),
        }
    }
}

fn narrow_integer<W, N: TryFrom<W>>(wide: W) -> Result<N, CodecError> {
    N::try_from(wide).map_err(|_| CodecError::Invalid("number for its integer type"))
}

fn decode_flags<'n>(
    bytes: &[u8],
    names: impl ExactSizeIterator<Item = &'n str>,
) -> Result<Vec<String>, CodecError> {
    let count = names.len();
    let bit = |index: usize| bytes.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1);
    if (count..bytes.len() * 8).any(bit) {
        return Err(CodecError::Invalid("set of flags"));
    }
    Ok(names.enumerate().filter(|(index, _)| bit(*index)).map(|(_, name)| name.to_owned()).collect())
}
