//! Large parts of the state that its versions share. Each log entry clones the state several times.

use std::ops::{Deref, DerefMut};

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that is cloned only when a shared instance is changed. It is encoded like the value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopyOnWrite<T>(Arc<T>);

impl<T: Default + PartialEq> CopyOnWrite<T> {
    pub fn is_default(&self) -> bool {
        *self.0 == T::default()
    }
}

impl<'a, T> IntoIterator for &'a CopyOnWrite<T>
where
    &'a T: IntoIterator,
{
    type Item = <&'a T as IntoIterator>::Item;
    type IntoIter = <&'a T as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        (&*self.0).into_iter()
    }
}

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

impl<T: Serialize> Serialize for CopyOnWrite<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for CopyOnWrite<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::encoding::encode;

    use super::*;

    #[test]
    fn clones_share_the_value_until_one_changes() {
        let original = CopyOnWrite::from(vec![1]);
        let mut clone = original.clone();
        assert!(std::ptr::eq(&*original, &*clone));
        clone.push(2);
        assert_eq!((encode(&original), encode(&clone)), (encode(&vec![1]), encode(&vec![1, 2])));
    }
}
