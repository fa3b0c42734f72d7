//! Reference implementations of the list, set, hash and sorted-set commands on standard-library
//! collections.
//!
//! A reply is flattened into a list of its strings and numbers, whatever their nesting. Nil is `_`,
//! and any error is `-`.

use std::collections::{BTreeMap, BTreeSet};

use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand::{self, *};

/// One collection of each type. Expired fields are removed before each command.
#[derive(Debug, Default)]
pub(super) struct Naive {
    list: Vec<String>,
    pub(super) set: BTreeSet<String>,
    /// Values and deadlines.
    pub(super) hash: BTreeMap<String, (String, Option<i64>)>,
    scores: BTreeMap<String, i64>,
}

fn number(word: &str) -> i64 {
    word.parse().expect("a number")
}

fn one(word: impl ToString) -> Vec<String> {
    vec![word.to_string()]
}

fn or_null(word: Option<impl ToString>) -> Vec<String> {
    word.map_or(one("_"), one)
}

/// The positions between two that may count from the end.
fn between(words: &[String], count: usize) -> impl Fn(usize) -> bool + use<> {
    let [first, last] = [0, 1].map(|at| number(&words[at]));
    let from_start = move |index: i64| if index < 0 { index + count as i64 } else { index };
    move |at| (from_start(first)..=from_start(last)).contains(&(at as i64))
}

fn chosen<T: Clone>(all: &[T], is_chosen: impl Fn(usize) -> bool) -> Vec<T> {
    (0..all.len()).filter(|at| is_chosen(*at)).map(|at| all[at].clone()).collect()
}

impl Naive {
    /// Executes a command whose arguments are well formed.
    pub(super) fn execute(
        &mut self,
        function: KeyCommand,
        words: &[String],
        now: i64,
    ) -> Vec<String> {
        self.hash.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > now));
        match function.value_type() {
            ValueType::List => self.on_list(function, words),
            ValueType::Set => self.on_set(function, words),
            ValueType::Hash => self.on_hash(function, words, now),
            _ => self.on_sorted_set(function, words),
        }
    }

    fn on_list(&mut self, function: KeyCommand, words: &[String]) -> Vec<String> {
        let (count, list) = (self.list.len(), &mut self.list);
        let wanted = || count.min(number(&words[0]).unsigned_abs() as usize);
        let position = || {
            let index = number(&words[0]);
            Some((index + if index < 0 { count as i64 } else { 0 }) as usize)
                .filter(|at| *at < count)
        };
        match function {
            LPush => list.splice(..0, words.iter().rev().cloned()).for_each(drop),
            RPush => list.extend_from_slice(words),
            LPop | RPop if count == 0 => return one("_"),
            LPop => return list.drain(..wanted()).collect(),
            RPop => return list.drain(count - wanted()..).rev().collect(),
            LIndex => return or_null(position().map(|at| &list[at])),
            LRange => return chosen(list, between(words, count)),
            LSet => {
                let Some(at) = position() else { return one("-") };
                list[at].clone_from(&words[1]);
                return one("OK");
            }
            LInsert => match list.iter().position(|it| *it == words[1]) {
                Some(at) => list.insert(at + usize::from(words[0] == "AFTER"), words[2].clone()),
                None => return one(-i64::from(count > 0)),
            },
            LRem => {
                let mut found: Vec<_> = (0..count).filter(|at| list[*at] == words[1]).collect();
                if number(&words[0]) < 0 {
                    found.reverse();
                }
                found.truncate(if words[0] == "0" { count } else { wanted() });
                *list = chosen(list, |at| !found.contains(&at));
                return one(found.len());
            }
            LTrim => {
                *list = chosen(list, between(words, count));
                return one("OK");
            }
            LPos => return or_null(list.iter().position(|it| *it == words[0])),
            _ => assert_eq!(function, LLen),
        }
        one(list.len())
    }

    fn on_set(&mut self, function: KeyCommand, words: &[String]) -> Vec<String> {
        let set = &mut self.set;
        match function {
            SAdd => one(words.iter().filter(|it| set.insert(it.to_string())).count()),
            SRem => one(words.iter().filter(|it| set.remove(*it)).count()),
            SMIsMember => words.iter().map(|it| u8::from(set.contains(it)).to_string()).collect(),
            SMembers => set.iter().cloned().collect(),
            _ => one(set.len()),
        }
    }

    fn on_hash(&mut self, function: KeyCommand, words: &[String], now: i64) -> Vec<String> {
        let hash = &mut self.hash;
        match function {
            HSet => {
                let old =
                    words.chunks(2).map(|it| hash.insert(it[0].clone(), (it[1].clone(), None)));
                one(old.filter(Option::is_none).count())
            }
            HSetNx => {
                let is_new = !hash.contains_key(&words[0]);
                hash.entry(words[0].clone()).or_insert((words[1].clone(), None));
                one(u8::from(is_new))
            }
            HIncrBy => {
                let (value, _) = hash.entry(words[0].clone()).or_insert(("0".into(), None));
                let plain = value.parse::<i64>().ok().filter(|it| it.to_string() == *value);
                let Some(sum) = plain.and_then(|it| it.checked_add(number(&words[1]))) else {
                    return one("-");
                };
                *value = sum.to_string();
                one(sum)
            }
            HDel => one(words.iter().filter_map(|it| hash.remove(it)).count()),
            HMGet => words.iter().flat_map(|it| or_null(hash.get(it).map(|it| &it.0))).collect(),
            HGetAll => hash.iter().flat_map(|(name, it)| [name.clone(), it.0.clone()]).collect(),
            HLen => one(hash.len()),
            _ => {
                let first = words.iter().position(|it| it == "FIELDS").expect("it has some") + 2;
                let each = |field| self.on_deadline(function, (field, words), now).to_string();
                words[first..].iter().map(each).collect()
            }
        }
    }

    fn on_deadline(&mut self, function: KeyCommand, asked: (&String, &[String]), now: i64) -> i64 {
        let (field, words) = asked;
        let Some((_, deadline)) = self.hash.get_mut(field) else { return -2 };
        match function {
            HPTtl => return deadline.map_or(-1, |at| at - now),
            HPersist => return deadline.take().map_or(-1, |_| 1),
            _ => assert_eq!(function, HPExpire),
        }
        let (old, new) = (deadline.unwrap_or(i64::MAX), now + number(&words[0]));
        let holds = match &*words[1] {
            "NX" => deadline.is_none(),
            "XX" => deadline.is_some(),
            "GT" => new > old,
            "LT" => new < old,
            _ => true,
        };
        if holds && new <= now {
            self.hash.remove(field);
            return 2;
        }
        *deadline = if holds { Some(new) } else { *deadline };
        holds.into()
    }

    fn on_sorted_set(&mut self, function: KeyCommand, words: &[String]) -> Vec<String> {
        let scores = &mut self.scores;
        let mut order: Vec<_> = scores.iter().map(|(name, score)| (*score, name.clone())).collect();
        order.sort();
        let in_scores = |at: usize| (number(&words[0])..=number(&words[1])).contains(&order[at].0);
        let members = match function {
            ZAdd => {
                let old = words.chunks(2).map(|it| scores.insert(it[1].clone(), number(&it[0])));
                return one(old.filter(Option::is_none).count());
            }
            ZIncrBy => {
                let score = scores.entry(words[1].clone()).or_default();
                *score += number(&words[0]);
                return one(score);
            }
            ZRem => return one(words.iter().filter_map(|it| scores.remove(it)).count()),
            ZMScore => return words.iter().flat_map(|it| or_null(scores.get(it))).collect(),
            ZRank => return or_null(order.iter().position(|it| it.1 == words[0])),
            ZCard => return one(order.len()),
            ZRange | ZRemRangeByRank => chosen(&order, between(words, order.len())),
            ZRevRange => {
                order.reverse();
                chosen(&order, between(words, order.len()))
            }
            ZPopMax => order.iter().rev().take(number(&words[0]) as usize).cloned().collect(),
            _ => chosen(&order, in_scores),
        };
        if matches!(function, ZPopMax | ZRemRangeByRank | ZRemRangeByScore) {
            members.iter().for_each(|(_, name)| _ = scores.remove(name));
        }
        if matches!(function, ZCount | ZRemRangeByRank | ZRemRangeByScore) {
            return one(members.len());
        }
        members.into_iter().flat_map(|(score, name)| [name, score.to_string()]).collect()
    }
}
