//! Wraps a JSON payload so that each read by the `jsonschema` validator counts towards a step
//! limit.
//!
//! Invariant: a read is charged in proportion to its cost. It returns what the unwrapped value
//! would, except while an error is built, and after the limit, when objects and arrays appear
//! empty.
//!
//! `meter::read` charges steps for reading a value. `meter::descend` charges for entering members
//! or items, and returns `false` once the limit hides them. `size` and `text_size` give the cost
//! of a whole value and of a string.

use super::{address_of, meter, size, text_size};
use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, SerdeJson, cmp};
use serde_json::{Map, Number, Value};
use std::borrow::Cow;
use std::collections::HashSet;
use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};

/// The longest array whose uniqueness is left to the validator's own check.
const SMALL_ARRAY_ITEMS: usize = 16;

/// `serde_json` values whose reads are counted.
#[derive(Debug)]
pub struct Metered;

/// Any value.
#[derive(Clone, Copy)]
pub struct Instance<'a>(pub(super) &'a Value);

/// An object, or an iterator over its members.
pub struct Members<T>(T);

/// An array, or an iterator over its items.
pub struct Items<T>(T);

/// A value that equals another as `uniqueItems` defines it.
struct Unique<'a> {
    value: &'a Value,
    hash: u64,
}

impl Json for Metered {
    type Node<'a> = Instance<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    const KEYS_PER_LOOKUP: usize = SerdeJson::KEYS_PER_LOOKUP;
    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), text: &str, f: impl FnOnce(Instance<'_>) -> T) -> T {
        SerdeJson::with_string_node(&mut (), text, |value| f(Instance(value)))
    }
}

impl<'a> Instance<'a> {
    /// The value, at the cost of one step.
    #[inline]
    fn read(self) -> &'a Value {
        meter::read(self.0, 1);
        self.0
    }

    /// The value, at a cost that grows with its length if it is a string.
    #[inline]
    fn read_text(self) -> &'a Value {
        meter::read(self.0, self.0.as_str().map_or(1, text_size));
        self.0
    }
}

impl<'a> Node<'a, Metered> for Instance<'a> {
    type Object = Members<&'a Map<String, Value>>;
    type Array = Items<&'a [Value]>;
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        Value::as_object(self.read()).map(Members)
    }

    fn as_array(&self) -> Option<Self::Array> {
        Value::as_array(self.read()).map(|items| Items(items.as_slice()))
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        self.read_text().as_str().map(Cow::Borrowed)
    }

    fn as_number(&self) -> Option<&'a Number> {
        Value::as_number(self.read())
    }

    fn as_boolean(&self) -> Option<bool> {
        self.read().as_bool()
    }

    fn is_null(&self) -> bool {
        Value::is_null(self.read())
    }

    fn json_type(&self) -> JsonType {
        Node::<SerdeJson>::json_type(&self.read())
    }

    fn string_length(&self) -> Option<u64> {
        Node::<SerdeJson>::string_length(&self.read_text())
    }

    fn string_length_within(&self, min: u64, max: u64) -> Option<bool> {
        Node::<SerdeJson>::string_length_within(&self.read_text(), min, max)
    }

    fn equals_value(&self, expected: &Value) -> bool {
        cmp::equal(self.read(), expected)
    }

    /// The validator calls this only to build an error. It gets `null`, because a failed union
    /// copies the value of each error inside it.
    fn to_value(&self) -> Cow<'a, Value> {
        meter::error(self.0);
        Cow::Owned(Value::Null)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(address_of(self.read())))
    }
}

impl<'a> Object<'a, Metered> for Members<&'a Map<String, Value>> {
    type Node = Instance<'a>;
    type MemberName = &'a str;
    type MembersIter = Members<serde_json::map::Iter<'a>>;

    fn len(&self) -> usize {
        Map::len(self.0)
    }

    fn get(&self, key: &String) -> Option<Instance<'a>> {
        let member = Object::<SerdeJson>::get(&self.0, key);
        member.filter(|_| meter::descend(1)).map(Instance)
    }

    fn members(&self) -> Self::MembersIter {
        Members(self.0.iter())
    }
}

impl<'a> Iterator for Members<serde_json::map::Iter<'a>> {
    type Item = (&'a str, Instance<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (name, value) = self.0.next()?;
        meter::descend(text_size(name)).then_some((name.as_str(), Instance(value)))
    }
}

impl<'a> Array<'a, Metered> for Items<&'a [Value]> {
    type Node = Instance<'a>;
    type ElementsIter = Items<std::slice::Iter<'a, Value>>;

    fn len(&self) -> usize {
        <[Value]>::len(self.0)
    }

    fn elements(&self) -> Self::ElementsIter {
        Items(self.0.iter())
    }

    /// The validator's own hash ignores the nesting of arrays and rounds large integers, so it can
    /// take quadratic time.
    fn is_unique(&self) -> bool {
        // After the limit, the array counts as empty.
        if !meter::descend(self.0.iter().map(size).sum()) {
            return true;
        }
        if <[Value]>::len(self.0) <= SMALL_ARRAY_ITEMS {
            return Array::<SerdeJson>::is_unique(&self.0);
        }

        let state = RandomState::new();
        let mut seen = HashSet::with_capacity(<[Value]>::len(self.0));
        self.0.iter().all(|value| {
            let hash = hash_value(value, &state);
            seen.insert(Unique { value, hash })
        })
    }
}

impl<'a> Iterator for Items<std::slice::Iter<'a, Value>> {
    type Item = Instance<'a>;

    #[inline]
    fn next(&mut self) -> Option<Instance<'a>> {
        self.0.next().filter(|_| meter::descend(1)).map(Instance)
    }
}

impl PartialEq for Unique<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && cmp::equal(self.value, other.value)
    }
}

impl Eq for Unique<'_> {}

impl Hash for Unique<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

/// Equal for equal values, whatever their member order and number notation.
fn hash_value(value: &Value, state: &RandomState) -> u64 {
    match value {
        Value::Number(number) => {
            let float = number.as_f64().unwrap_or_default();
            let is_integer = float.fract() == 0.0 && float.abs() <= u64::MAX as f64;
            match number.as_i128().or(is_integer.then_some(float as i128)) {
                Some(integer) => state.hash_one(integer),
                None => state.hash_one(float.to_bits()),
            }
        }
        Value::Array(items) => {
            items.iter().fold(0, |all, item| state.hash_one((all, hash_value(item, state))))
        }
        // XOR ignores the members' order. The seed tells an empty object from an empty array.
        Value::Object(members) => members
            .iter()
            .fold(1, |all, (name, member)| all ^ state.hash_one((name, hash_value(member, state)))),
        _ => state.hash_one(value),
    }
}
