//! What each key held at each moment, and the search for a moment that matches recovered data.

use std::collections::BTreeMap;

/// A key, or all function libraries together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Key { database: usize, name: String },
    Libraries,
}

impl Item {
    pub fn key_name(&self) -> Option<&str> {
        if let Self::Key { name, .. } = self { Some(name) } else { None }
    }
}

/// `None` stands for a missing key, or for no libraries.
pub type Contents = BTreeMap<Item, Option<String>>;

/// The write that led to a moment.
pub struct Origin {
    pub text: String,
    pub is_transaction: bool,
    pub is_pipelined: bool,
}

/// Moment 0 is empty, and moment `n` follows write `n`.
#[derive(Default)]
pub struct History {
    writes: Vec<Origin>,
    /// Each content of an item with its first moment, in order.
    versions: BTreeMap<Item, Vec<(usize, Option<String>)>>,
}

/// The permitted moments at which an item held what was recovered, in order.
type Moments<'i> = BTreeMap<&'i Item, Vec<usize>>;

impl History {
    /// Adds a write, with the contents of all items that it may have changed.
    pub fn record(&mut self, origin: Origin, contents: Contents) {
        self.writes.push(origin);
        let moment = self.writes.len();
        for (item, content) in contents {
            if self.content_at(&item, moment) != content.as_deref() {
                self.versions.entry(item).or_default().push((moment, content));
            }
        }
    }

    /// The items that have existed.
    pub fn items(&self) -> impl Iterator<Item = &Item> {
        self.versions.keys()
    }

    fn versions_of(&self, item: &Item) -> &[(usize, Option<String>)] {
        self.versions.get(item).map_or(&[], Vec::as_slice)
    }

    fn content_at(&self, item: &Item, moment: usize) -> Option<&str> {
        self.versions_of(item).iter().rfind(|it| it.0 <= moment)?.1.as_deref()
    }

    /// The moments from `first` on at which `item` held `content`.
    fn moments_with(&self, item: &Item, content: Option<&str>, first: usize) -> Vec<usize> {
        let (mut moments, mut end) = (Vec::new(), self.writes.len() + 1);
        let versions = self.versions_of(item).iter().rev().map(|it| (it.0, it.1.as_deref()));
        for (start, version) in versions.chain([(0, None)]) {
            if version == content {
                moments.extend((start.max(first)..end).rev());
            }
            end = start;
        }
        moments.reverse();
        moments
    }

    /// Why `recovered` is not the state of one moment from `promised` on: each kind of failure, with
    /// one example. Empty if it is.
    pub fn judge(&self, recovered: &Contents, promised: usize) -> BTreeMap<&'static str, String> {
        let (mut failures, mut matches) = (BTreeMap::new(), Moments::new());
        for (item, content) in recovered {
            let moments = self.moments_with(item, content.as_deref(), promised);
            if moments.is_empty() {
                let kind = self.kind_of_mismatch(item, content.as_deref());
                failures.entry(kind).or_insert_with(|| self.evidence(&[item], recovered, promised));
            } else {
                matches.insert(item, moments);
            }
        }
        let libraries = matches.remove(&Item::Libraries);
        let is_common =
            |moment: &usize| matches.values().all(|it| it.binary_search(moment).is_ok());
        let common = Vec::from_iter((promised..=self.writes.len()).filter(is_common));
        if common.is_empty() {
            for (kind, items) in self.conflicts(&matches) {
                failures.entry(kind).or_insert_with(|| self.evidence(&items, recovered, promised));
            }
        } else if libraries.is_some_and(|it| it.iter().all(|moment| !common.contains(moment))) {
            let evidence = self.evidence(&[&Item::Libraries], recovered, promised);
            let detail = format!("the keys are of the moments {common:?}\n{evidence}");
            failures.insert("the libraries and the keys are of different moments", detail);
        }
        failures
    }

    /// The failure of an item whose content matches no permitted moment.
    fn kind_of_mismatch(&self, item: &Item, content: Option<&str>) -> &'static str {
        let is_old = !self.moments_with(item, content, 0).is_empty();
        match (item, content) {
            (Item::Libraries, None) => "the libraries are lost",
            (Item::Libraries, _) if is_old => "the libraries are older than promised",
            (Item::Libraries, _) => "the libraries are of no moment",
            (_, None) => "a key is lost",
            _ if is_old => "a key is older than promised",
            _ => "a key is of no moment",
        }
    }

    /// The failures of keys that have no moment in common, each with two keys that show it.
    fn conflicts<'i>(&self, matches: &Moments<'i>) -> Vec<(&'static str, [&'i Item; 2])> {
        let (first, last) =
            (|item| matches[item][0], |item| matches[item][matches[item].len() - 1]);
        let oldest_and_newest = |items: &[&'i Item]| {
            let oldest = items.iter().copied().min_by_key(|item| last(*item))?;
            Some([oldest, items.iter().copied().max_by_key(|item| first(*item))?])
        };
        let mut changed = BTreeMap::<usize, Vec<&Item>>::new();
        for &item in matches.keys() {
            self.versions_of(item)
                .iter()
                .for_each(|it| changed.entry(it.0).or_default().push(item));
        }
        let mut conflicts = Vec::new();
        for (moment, items) in changed {
            let pair = oldest_and_newest(&items).expect("an item has changed");
            if last(pair[0]) < moment && moment <= first(pair[1]) {
                conflicts.push(match self.writes[moment - 1].is_transaction {
                    true => ("a transaction or script is recovered in part", pair),
                    false => ("a command is recovered in part", pair),
                });
            }
        }
        let pair =
            oldest_and_newest(&Vec::from_iter(matches.keys().copied())).expect("keys differ");
        let pipeline_start = self.writes.iter().position(|write| write.is_pipelined);
        conflicts.push(match pipeline_start.is_some_and(|start| start <= last(pair[0])) {
            true => ("a pipeline is recovered out of order", pair),
            false => ("the keys are of different moments", pair),
        });
        conflicts
    }

    /// The recovered contents of `items`, and their latest changes.
    fn evidence(&self, items: &[&Item], recovered: &Contents, promised: usize) -> String {
        let mut text = format!("the moments {promised} to {} are permitted\n", self.writes.len());
        for &item in items {
            let (content, versions) = (recovered[item].as_deref(), self.versions_of(item));
            text += &format!("{item:?} is recovered as {}\n", content.unwrap_or("nothing"));
            let before = versions.iter().filter(|it| it.0 <= promised).count();
            for (moment, content) in &versions[before.saturating_sub(2)..] {
                let (write, content) = (&self.writes[moment - 1].text, content.as_deref());
                text +=
                    &format!("  {moment}. {write}\n    leaves {}\n", content.unwrap_or("nothing"));
            }
        }
        text
    }
}

#[test]
fn a_state_is_rejected_if_it_mixes_moments_or_is_too_old() {
    // `name=content` for each item. An empty content is a missing item.
    let contents = |text: &str| {
        let pairs = text.split(' ').map(|pair| pair.split_once('=').unwrap());
        Contents::from_iter(pairs.map(|(name, content)| {
            let key = Item::Key { database: 0, name: name.into() };
            let item = if name == "code" { Item::Libraries } else { key };
            (item, Some(content.to_owned()).filter(|it| !it.is_empty()))
        }))
    };
    let mut history = History::default();
    for write in ["a=job", "code=1", "a= b=job", "c=1", "code=2", "c=2", "b=next"] {
        let is_pipelined = history.writes.len() >= 5;
        let origin = Origin { text: write.into(), is_transaction: false, is_pipelined };
        history.record(origin, contents(write));
    }
    let mixed = "the keys are of different moments";
    let cases: [(&str, usize, &[&str]); 12] = [
        ("a=job b= c= code=1", 2, &[]),
        ("a= b=next c=2 code=2", 0, &[]),
        ("a=job b= c= code=1", 3, &["a key is lost", "a key is older than promised"]),
        ("a= b= c= code=1", 1, &["a command is recovered in part", mixed]),
        ("a=job b=job c= code=1", 1, &["a command is recovered in part", mixed]),
        ("a=job b= c=1 code=1", 1, &[mixed]),
        ("a= b=next c=1 code=2", 1, &["a pipeline is recovered out of order"]),
        ("a= b=job c=3 code=1", 1, &["a key is of no moment"]),
        ("a= b=job c= d=1 code=1", 1, &["a key is of no moment"]),
        ("a= b=job c= code=2", 1, &["the libraries and the keys are of different moments"]),
        ("a= b=job c=1 code=1", 5, &["the libraries are older than promised"]),
        ("a= b=job c=1 code=", 4, &["the libraries are lost"]),
    ];
    for (state, promised, kinds) in cases {
        let failures = history.judge(&contents(state), promised);
        assert_eq!(Vec::from_iter(failures.into_keys()), kinds, "{state} from moment {promised}");
    }
}
