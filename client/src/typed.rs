//! Counters, sets and maps: values whose concurrent changes are merged.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duet_proto::{
    ActionResult, Element, Entry, IntoBytes, ItemScan, KeyRange, Kind, Outcome, Stamp, TypedAction, number,
};

use crate::{Batch, ClientError, Items, Namespace, Value, batch::millis};

/// A number to which many clients add. All additions count, also those on both sides of a partition.
///
/// ```no_run
/// # async fn example(site: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// let visits = site.counter("visits");
/// println!("you are visitor {}", visits.add(1).await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Counter(Typed);

/// A set of members. If one client adds a member while another one removes it, the member stays.
///
/// ```no_run
/// # async fn example(users: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// let followers = users.set("followers/ada");
/// followers.add("grace").await?;
/// let mut members = followers.members();
/// while let Some(member) = members.next().await {
///     println!("{:?}", member?.element.name);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Set(Typed);

/// Fields with a value or a number each. Each field is merged by itself.
///
/// ```no_run
/// # async fn example(carts: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// let cart = carts.map("cart/7");
/// cart.add("apples", 3).await?;
/// cart.set("coupon", "SPRING").await?;
/// println!("{:?}", cart.get_all().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Map(Typed);

/// The answer of a rate limiter: [`Counter::add_in_window`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Window {
    /// The sum of the additions in this window.
    pub count: i64,
    /// The end of the window, in milliseconds since 1970. [`Namespace::time_until`] returns the time that is left.
    pub ends_ms: u64,
}

/// The key of a typed value.
#[derive(Clone, Debug)]
struct Typed {
    namespace: Namespace,
    key: Bytes,
    kind: Kind,
}

impl Namespace {
    /// Returns the counter with a key. It exists from its first addition on.
    #[must_use]
    pub fn counter(&self, key: impl IntoBytes) -> Counter {
        Counter(Typed { namespace: self.clone(), key: key.into_bytes(), kind: Kind::Counter })
    }

    /// Returns the set with a key. It exists while it has a member.
    #[must_use]
    pub fn set(&self, key: impl IntoBytes) -> Set {
        Set(Typed { namespace: self.clone(), key: key.into_bytes(), kind: Kind::Set })
    }

    /// Returns the map with a key. It exists while it has a field.
    #[must_use]
    pub fn map(&self, key: impl IntoBytes) -> Map {
        Map(Typed { namespace: self.clone(), key: key.into_bytes(), kind: Kind::Map })
    }

    /// Returns the value and the version of a counter, a member or a field.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn element(&self, Element { key, kind, name }: Element) -> Result<Option<Value>, ClientError> {
        Typed { namespace: self.clone(), key, kind }.get(name).await
    }
}

/// Defines the functions that concern a whole value.
macro_rules! whole_value {
    ($($type:ident),*) => {$(
        impl $type {
            /// Lets the whole value end after this time. With `None`, it stays.
            ///
            /// # Errors
            /// As [`Namespace::put`].
            pub async fn expire(&self, lifetime: impl Into<Option<Duration>>) -> Result<(), ClientError> {
                self.0.namespace.batch().expire(self.0.key.clone(), lifetime).run().await.map(drop)
            }

            /// Deletes the whole value, and returns whether it existed. In an eventual namespace, additions stay that
            /// the member has not seen, and a large value takes several requests.
            ///
            /// # Errors
            /// As [`Namespace::put`]. A part of a large value may be deleted already.
            pub async fn delete(&self) -> Result<bool, ClientError> {
                let clear = || self.0.namespace.batch().typed(TypedAction::Clear { key: self.0.key.clone() });
                Ok(self.0.namespace.delete_in_parts(clear).await? > 0)
            }
        }
    )*};
}
whole_value!(Counter, Set, Map);

impl Counter {
    /// Adds an amount, which may be negative, and returns the new number. In an eventual namespace, the number includes
    /// the additions that the member has seen.
    ///
    /// # Errors
    /// As [`Namespace::put`], and `WrongType`. An addition is never sent twice unless it certainly runs only once.
    pub async fn add(&self, amount: i64) -> Result<i64, ClientError> {
        self.0.add(Bytes::new(), amount, None).await
    }

    /// Adds an amount unless the counter has had an addition with this id, and returns the present number. A retry within an
    /// hour is safe in both modes, through any member and from any process.
    ///
    /// # Errors
    ///
    /// As [`Counter::add`], and `InvalidRequest` if the id was used for another amount.
    pub async fn add_once(&self, id: impl IntoBytes, amount: i64) -> Result<i64, ClientError> {
        self.0.add(Bytes::new(), amount, Some(id.into_bytes())).await
    }

    /// Adds an amount, and lets the counter end after `length` unless it has an end already. This counts the events of a time
    /// window, as a rate limiter does.
    ///
    /// # Errors
    /// As [`Counter::add`].
    pub async fn add_in_window(&self, amount: i64, length: Duration) -> Result<Window, ClientError> {
        let Typed { namespace, key, .. } = &self.0;
        let done = namespace
            .batch()
            .add(key.clone(), amount)
            .expire_once(key.clone(), length)
            .get_counter(key.clone())
            .run()
            .await?;
        let [sum, _, ActionResult::Read { attributes, .. }] = &done.results[..] else {
            return Err(namespace.unexpected(&Outcome::Batch(done)));
        };
        let count = self.0.amount(&first_value(sum.clone()).map(|sum| sum.value).unwrap_or_default())?;
        // An eventual batch takes time, so the window of the addition can end before the read.
        let ends_ms = attributes
            .first()
            .and_then(|(_, known)| known.expiry?.deadline())
            .unwrap_or_else(|| namespace.written_ms(done.stamp));
        Ok(Window { count, ends_ms })
    }

    /// Sets the number. Unlike an addition, this can be repeated: of two numbers that are set at the same time, the later one
    /// wins. Additions that the member has not seen are added to it.
    ///
    /// # Errors
    /// As [`Namespace::put`], and `WrongType`.
    pub async fn set(&self, number: i64) -> Result<(), ClientError> {
        self.0.namespace.batch().set_counter(self.0.key.clone(), number).run().await.map(drop)
    }

    /// Returns the number, or `None` if the counter does not exist. A sum beyond 64 bits is returned as the nearest one.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get(&self) -> Result<Option<i64>, ClientError> {
        self.0.get(Bytes::new()).await?.map(|found| self.0.amount(&found.value)).transpose()
    }
}

impl Set {
    /// Adds a member, and returns the version of the addition.
    ///
    /// # Errors
    /// As [`Namespace::put`], and `WrongType`.
    pub async fn add(&self, member: impl IntoBytes) -> Result<Stamp, ClientError> {
        Ok(self.0.namespace.batch().add_member(self.0.key.clone(), member).run().await?.stamp)
    }

    /// Adds a member, and returns whether it is new. In an eventual namespace, two clients can both find it new.
    ///
    /// # Errors
    /// As [`Set::add`]. It also needs the right to read the key.
    pub async fn insert(&self, member: impl IntoBytes) -> Result<bool, ClientError> {
        let Typed { namespace, key, .. } = &self.0;
        let member = member.into_bytes();
        let done =
            namespace.batch().get_member(key.clone(), member.clone()).add_member(key.clone(), member).run().await?;
        Ok(done.results.into_iter().next().and_then(first_value).is_none())
    }

    /// Returns the number of members. It reads all of them, page by page.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn size(&self) -> Result<u64, ClientError> {
        self.0.size().await
    }

    /// Removes a member, and returns whether the set had it.
    ///
    /// # Errors
    /// As [`Namespace::put`]. `TokenNotCovered` if no member of an eventual namespace can be reached that has all that
    /// this session has seen.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, ClientError> {
        self.0.remove(member.into_bytes()).await
    }

    /// Returns whether the set has a member.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn contains(&self, member: impl IntoBytes) -> Result<bool, ClientError> {
        Ok(self.0.get(member.into_bytes()).await?.is_some())
    }

    /// Returns the members in byte order, page by page.
    pub fn members(&self) -> Items {
        self.0.items()
    }
}

impl Map {
    /// Sets a field, and returns its version.
    ///
    /// # Errors
    /// As [`Namespace::put`], and `WrongType`.
    pub async fn set(&self, field: impl IntoBytes, value: impl IntoBytes) -> Result<Stamp, ClientError> {
        Ok(self.0.namespace.batch().set_field(self.0.key.clone(), field, value).run().await?.stamp)
    }

    /// Adds to the number in a field, and returns the new one. An absent field counts as 0.
    ///
    /// # Errors
    /// As [`Counter::add`], and `InvalidRequest` if the value is not a whole number.
    pub async fn add(&self, field: impl IntoBytes, amount: i64) -> Result<i64, ClientError> {
        self.0.add(field.into_bytes(), amount, None).await
    }

    /// Adds to the number in a field, like [`Counter::add_once`].
    ///
    /// # Errors
    ///
    /// As [`Map::add`] and [`Counter::add_once`].
    pub async fn add_once(&self, field: impl IntoBytes, id: impl IntoBytes, amount: i64) -> Result<i64, ClientError> {
        self.0.add(field.into_bytes(), amount, Some(id.into_bytes())).await
    }

    /// Removes a field, and returns whether the map had it.
    ///
    /// # Errors
    /// As [`Set::remove`].
    pub async fn remove(&self, field: impl IntoBytes) -> Result<bool, ClientError> {
        self.0.remove(field.into_bytes()).await
    }

    /// Returns the value of a field. A number is decimal text.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get(&self, field: impl IntoBytes) -> Result<Option<Value>, ClientError> {
        self.0.get(field.into_bytes()).await
    }

    /// Returns the values of several fields, in the same order, as [`Namespace::get_many`] does for keys.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get_many<F: IntoBytes>(
        &self,
        fields: impl IntoIterator<Item = F>,
    ) -> Result<Vec<Option<Value>>, ClientError> {
        let Typed { namespace, key, .. } = &self.0;
        let fields: Vec<Bytes> = fields.into_iter().map(IntoBytes::into_bytes).collect();
        if namespace.handle.options.revision.is_some() {
            return futures::future::try_join_all(fields.into_iter().map(|field| self.0.get(field))).await;
        }
        namespace.read_many(&fields, |batch, field| batch.get_field(key.clone(), field)).await
    }

    /// Returns all fields with their values.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get_all(&self) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let mut all = BTreeMap::new();
        let mut fields = self.fields();
        while let Some(field) = fields.next().await.transpose()? {
            all.insert(field.element.name, field.value);
        }
        Ok(all)
    }

    /// Returns the number of fields. It reads all of them, page by page.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn size(&self) -> Result<u64, ClientError> {
        self.0.size().await
    }

    /// Returns the fields in byte order, page by page.
    pub fn fields(&self) -> Items {
        self.0.items()
    }
}

impl Typed {
    fn element(&self, name: Bytes) -> Element {
        Element { key: self.key.clone(), kind: self.kind, name }
    }

    fn scan(&self) -> ItemScan {
        ItemScan { kind: Some(self.kind), ..ItemScan::new(KeyRange::key(self.key.clone())) }
    }

    fn items(&self) -> Items {
        Items::new(self.namespace.clone(), self.scan())
    }

    async fn size(&self) -> Result<u64, ClientError> {
        self.namespace.count_items(self.scan()).await
    }

    async fn run(&self, action: TypedAction) -> Result<ActionResult, ClientError> {
        let mut result = self.namespace.batch().typed(action).run().await?;
        result.results.pop().ok_or_else(|| self.namespace.unexpected(&Outcome::Batch(result)))
    }

    async fn get(&self, name: Bytes) -> Result<Option<Value>, ClientError> {
        let element = self.element(name);
        if self.namespace.handle.options.revision.is_none() {
            return Ok(first_value(self.run(TypedAction::Get(element)).await?));
        }
        let scan = ItemScan { from: duet_proto::row::element_prefix(&element), ..self.scan() };
        let found = Items::new(self.namespace.clone(), scan).page(1).next().await.transpose()?;
        Ok(found.filter(|item| item.element == element).map(|item| Value { value: item.value, stamp: item.stamp }))
    }

    async fn add(&self, name: Bytes, amount: i64, id: Option<Bytes>) -> Result<i64, ClientError> {
        let sum = first_value(self.run(TypedAction::addition(self.element(name), amount, id)).await?);
        self.amount(&sum.map(|sum| sum.value).unwrap_or_default())
    }

    async fn remove(&self, name: Bytes) -> Result<bool, ClientError> {
        Ok(matches!(
            self.run(TypedAction::Remove(self.element(name))).await?,
            ActionResult::Deleted { keys: 1.., .. }
        ))
    }

    fn amount(&self, value: &Bytes) -> Result<i64, ClientError> {
        let wrong = || self.namespace.unexpected(&Outcome::Value(Some((Stamp::default(), value.clone()))));
        Ok(number(value).ok_or_else(wrong)?.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }
}

/// Returns the value of the first entry that an action has read.
pub(crate) fn first_value(result: ActionResult) -> Option<Value> {
    let ActionResult::Read { entries, .. } = result else { return None };
    entries.into_iter().next().map(|Entry { value, stamp, .. }| Value { value, stamp })
}

/// Actions on counters, sets and maps. Reads and additions have the result `Read`: the key of each entry is the member or
/// the field, and a number is decimal text. Removals have the result `Deleted`, all others `Put`.
impl Batch {
    /// Adds to a counter, and reads its new number.
    pub fn add(self, key: impl IntoBytes, amount: i64) -> Batch {
        self.typed(TypedAction::Add(Element::counter(key), amount))
    }

    /// Adds to a counter or a field like [`Counter::add_once`], and reads its number.
    pub fn add_once(self, element: Element, id: impl IntoBytes, amount: i64) -> Batch {
        self.typed(TypedAction::addition(element, amount, Some(id.into_bytes())))
    }

    /// Reads a counter.
    pub fn get_counter(self, key: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Get(Element::counter(key)))
    }

    /// Adds a member to a set.
    pub fn add_member(self, key: impl IntoBytes, member: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Put(Element::member(key, member), Bytes::new()))
    }

    /// Removes a member from a set.
    pub fn remove_member(self, key: impl IntoBytes, member: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Remove(Element::member(key, member)))
    }

    /// Reads a member of a set. The result has an entry if the set contains it.
    pub fn get_member(self, key: impl IntoBytes, member: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Get(Element::member(key, member)))
    }

    /// Reads the first members of a set, up to `limit`.
    pub fn members(self, key: impl IntoBytes, limit: u32) -> Batch {
        self.typed(TypedAction::List { from: Element::member(key, ""), limit })
    }

    /// Sets a field of a map.
    pub fn set_field(self, key: impl IntoBytes, field: impl IntoBytes, value: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Put(Element::field(key, field), value.into_bytes()))
    }

    /// Adds to the number in a field of a map, and reads the new one.
    pub fn add_to_field(self, key: impl IntoBytes, field: impl IntoBytes, amount: i64) -> Batch {
        self.typed(TypedAction::Add(Element::field(key, field), amount))
    }

    /// Removes a field from a map.
    pub fn remove_field(self, key: impl IntoBytes, field: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Remove(Element::field(key, field)))
    }

    /// Reads a field of a map.
    pub fn get_field(self, key: impl IntoBytes, field: impl IntoBytes) -> Batch {
        self.typed(TypedAction::Get(Element::field(key, field)))
    }

    /// Reads the first fields of a map, up to `limit`.
    pub fn fields(self, key: impl IntoBytes, limit: u32) -> Batch {
        self.typed(TypedAction::List { from: Element::field(key, ""), limit })
    }

    /// Lets a counter, set or map end after this time. With `None`, it stays.
    pub fn expire(self, key: impl IntoBytes, lifetime: impl Into<Option<Duration>>) -> Batch {
        self.typed(TypedAction::Expire { key: key.into_bytes(), after_ms: lifetime.into().map(millis), renew: true })
    }

    /// Lets a counter, set or map end after this time, unless it has an end already. With an addition, this counts the
    /// events of a time window.
    pub fn expire_once(self, key: impl IntoBytes, lifetime: Duration) -> Batch {
        self.typed(TypedAction::Expire { key: key.into_bytes(), after_ms: Some(millis(lifetime)), renew: false })
    }
}
