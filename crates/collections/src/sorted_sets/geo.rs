//! Geospatial commands (GEOADD, GEOPOS, GEOHASH, GEODIST, GEOSEARCH) on the members of a sorted
//! set.

use super::ranges::Bound;
use crate::command_context::{CommandContext, Outcome, SYNTAX};
use crate::layout::{member, score};
use crate::limits::LONG_REPLY;
use crate::memory::Memory;
use crate::progress::PAUSED;
use crate::scores::written;
use crate::sequence::Reading;
use area::Area;
use grid::Point;
use query::{Centre, Query, point, unit};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::DataWriter;

mod area;
mod grid;
mod polygon;
mod query;

/// Bytes that a match occupies until it is written to the reply.
const MATCH_BYTES: usize = 32;

impl<M: Memory> CommandContext<'_, '_, M> {
    /// GEOADD.
    pub(crate) fn add_places(&mut self) -> Outcome {
        let conditions = self.conditions(false);
        if !self.is_resumed() {
            let mut rest = self.arguments;
            let count = self.arguments.count();
            if count == 0 || !count.is_multiple_of(3) || conditions.contradict() {
                return Err(SYNTAX);
            }
            while !rest.0.is_empty() {
                point(&mut rest)?;
                rest.next();
            }
        }
        self.check_arguments()?;
        let counted = self.for_arguments(|run| {
            let score = point(&mut run.arguments)?.score();
            let name = run.argument()?;
            Ok(conditions.count(run.put_score(name, score, conditions, false)?))
        })?;
        self.reply.integer(counted);
        Ok(())
    }

    fn next_place(&mut self) -> Result<Option<Point>, &'static str> {
        let name = self.argument()?;
        Ok(self.score_of(name).map(Point::of_score))
    }

    /// Writes one item of the GEOPOS reply.
    pub(crate) fn place(&mut self) -> Outcome {
        match self.next_place()? {
            Some(point) => reply_point(&mut self.reply, point),
            None => self.reply.null(),
        }
        Ok(())
    }

    /// Writes one item of the GEOHASH reply.
    pub(crate) fn geohash(&mut self) -> Outcome {
        match self.next_place()? {
            Some(point) => self.reply.bytes(&point.geohash()),
            None => self.reply.null(),
        }
        Ok(())
    }

    /// GEODIST.
    pub(crate) fn distance(&mut self) -> Outcome {
        let places = (self.next_place()?, self.next_place()?);
        let name = self.arguments.next();
        if self.arguments.next().is_some() {
            return Err(SYNTAX);
        }
        let unit = name.map_or(Ok(1.0), unit)?;
        match places {
            (Some(one), Some(other)) => reply_distance(&mut self.reply, one.distance(other) / unit),
            _ => self.reply.null(),
        }
        Ok(())
    }

    /// GEOSEARCH, GEORADIUS and their variants.
    pub(crate) fn search_places(&mut self, function: KeyCommand) -> Outcome {
        let query = Query::read(function, self.arguments)?;
        let centre = match query.centre.expect("it was checked") {
            Centre::Point(point) => point,
            Centre::Member(_) if self.is_empty() => Point::default(),
            Centre::Member(name) => {
                let score = self.score_of(name).ok_or("ERR could not decode requested zset member");
                Point::of_score(score?)
            }
        };
        let area = query.area.as_ref().expect("it was checked");
        // The tally counts the cells that have been searched.
        let cells = area.cells(centre);
        while let Some(cell) = cells.get(self.progress.tally) {
            self.search_cell(cell.start, cell.end, &query, area, centre)?;
            self.progress.tally += 1;
            self.progress.position = 0;
            if self.progress.tally == cells.len() {
                self.expect(self.progress.matches.len())?;
                self.reply.list(self.progress.matches.len());
            }
        }
        while let Some((_, rank)) = self.progress.matches.pop_first()
            && self.reply_fits()
        {
            let element = self.collection.elements.at_index(rank, self.memory);
            reply_match(&mut self.reply, element, &query, centre);
            if self.spend(1, member(element).len()) {
                return Err(PAUSED);
            }
        }
        Ok(())
    }

    /// Adds the members of one cell (a score range) that lie in the area, keeping the best matches.
    fn search_cell(
        &mut self,
        from: f64,
        to: f64,
        query: &Query<'_>,
        area: &Area,
        centre: Point,
    ) -> Outcome {
        let most = self.context.reply_bytes_max * 4 / MATCH_BYTES;
        let wanted = query.count.unwrap_or(usize::MAX);
        let enough = if query.takes_any { wanted.min(most + 1) } else { most + 1 };
        if self.progress.matches.len() >= enough {
            return Ok(());
        }
        let rank =
            |score| Bound::Score(score, false).rank(&self.collection.elements, self.memory).0;
        let ranks = rank(from)..rank(to);
        let budget = self.time_left;
        let mut spent = 0;
        self.for_range(ranks.clone(), false, Reading::Whole, |rank, element, _, progress| {
            let point = Point::of_score(score(element));
            let cost = area.cost(point);
            let matches = &mut progress.matches;
            spent += cost;
            progress.searched += cost;
            if let Some(distance) = area.distance(centre, point) {
                let order = match query.ascends {
                    Some(true) => distance.to_bits(),
                    Some(false) => !distance.to_bits(),
                    None => matches.len() as u64,
                };
                matches.insert((order, rank));
                if matches.len() > wanted {
                    matches.pop_last();
                }
            }
            matches.len() < enough && spent <= budget
        })?;
        self.time_left = self.time_left.saturating_sub(spent);
        match self.progress.matches.len() {
            found if found > most => Err(LONG_REPLY),
            found if found < enough && spent > budget && self.progress.position < ranks.len() => {
                Err(PAUSED)
            }
            _ => Ok(()),
        }
    }
}

fn reply_match(reply: &mut DataWriter<'_>, element: &[u8], query: &Query<'_>, centre: Point) {
    let point = Point::of_score(score(element));
    let distance = || centre.distance(point) / query.unit;
    let details = query.details() + usize::from(query.is_scored);
    if details > 0 {
        reply.list(1 + details);
    }
    reply.bytes(member(element));
    if query.is_scored {
        reply.double(&written(if query.scores_distance { distance() } else { score(element) }));
    }
    if query.with_distance {
        reply_distance(reply, distance());
    }
    if query.with_hash {
        reply.integer(score(element) as i64);
    }
    if query.with_point {
        reply_point(reply, point);
    }
}

fn reply_distance(reply: &mut DataWriter<'_>, distance: f64) {
    reply.bytes(format!("{distance:.4}").as_bytes());
}

fn reply_point(reply: &mut DataWriter<'_>, point: Point) {
    reply.list(2);
    for degrees in [point.longitude, point.latitude] {
        reply.double(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}
