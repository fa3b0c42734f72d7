//! Parses the arguments of GEOSEARCH and GEORADIUS.

use super::area::Area;
use super::grid::Point;
use super::polygon::{Polygon, VERTICES_MAX};
use crate::command_context::{NOT_AN_INTEGER, Refusal, SYNTAX};
use crate::scores::read;
use ringlane_types::call::{Arguments, KeyCommand, integer};
use ringlane_types::limit_errors;

const NO_FLOAT: Refusal = "ERR value is not a valid float";

/// The centre of a search.
#[derive(Clone, Copy, Debug)]
pub(super) enum Centre<'b> {
    Point(Point),
    Member(&'b [u8]),
}

/// A search.
#[derive(Debug, Default)]
pub(super) struct Query<'b> {
    pub(super) centre: Option<Centre<'b>>,
    pub(super) area: Option<Area>,
    /// The unit of distances, in metres.
    pub(super) unit: f64,
    /// Whether the nearest come first, if there is an order.
    pub(super) ascends: Option<bool>,
    pub(super) count: Option<usize>,
    /// `ANY`: stop as soon as enough matches are found.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_point: bool,
    /// The reply includes the score under which each member is to be stored.
    pub(super) is_scored: bool,
    pub(super) scores_distance: bool,
}

impl<'b> Query<'b> {
    /// Parses the arguments of `function`.
    pub(super) fn read(
        function: KeyCommand,
        mut arguments: Arguments<'b>,
    ) -> Result<Self, Refusal> {
        use KeyCommand::*;
        let is_search = matches!(function, GeoSearch | GeoSearchScored);
        let is_scored =
            matches!(function, GeoSearchScored | GeoRadiusScored | GeoRadiusByMemberScored);
        let mut query = Self { is_scored, ..Self::default() };
        let rest = &mut arguments;
        if !is_search {
            query.centre = Some(match function {
                GeoRadius | GeoRadiusScored => Centre::Point(point(rest)?),
                _ => Centre::Member(rest.next().ok_or(SYNTAX)?),
            });
            query.read_circle(rest)?;
        }
        while let Some(option) = rest.next() {
            let lacks_centre = query.centre.is_none();
            let lacks_area = query.area.is_none();
            match &option.to_ascii_uppercase()[..] {
                b"WITHDIST" => query.with_distance = true,
                b"WITHHASH" => query.with_hash = true,
                b"WITHCOORD" => query.with_point = true,
                b"ANY" => query.takes_any = true,
                b"ASC" => query.ascends = Some(true),
                b"DESC" => query.ascends = Some(false),
                b"COUNT" => {
                    let count = integer(rest.next().ok_or(SYNTAX)?).ok_or(NOT_AN_INTEGER)?;
                    let count = usize::try_from(count).ok().filter(|count| *count > 0);
                    query.count = Some(count.ok_or("ERR COUNT must be > 0")?);
                }
                b"STOREDIST" if is_scored && is_search => query.scores_distance = true,
                name @ (b"STORE" | b"STOREDIST") if is_scored && !is_search => {
                    rest.next().ok_or(SYNTAX)?;
                    query.scores_distance = name == b"STOREDIST";
                }
                b"FROMMEMBER" if lacks_centre => {
                    query.centre = Some(Centre::Member(rest.next().ok_or(SYNTAX)?));
                }
                b"FROMLONLAT" if lacks_centre => query.centre = Some(Centre::Point(point(rest)?)),
                b"BYRADIUS" if lacks_area => query.read_circle(rest)?,
                b"BYBOX" if lacks_area => query.read_box(rest)?,
                b"BYPOLYGON" if lacks_centre && lacks_area => query.read_polygon(rest)?,
                _ => return Err(SYNTAX),
            }
        }
        query.checked(is_search)
    }

    fn checked(mut self, is_search: bool) -> Result<Self, Refusal> {
        if self.is_scored && self.details() > 0 {
            return Err(match is_search {
                true => {
                    "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
                }
                false => {
                    "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
                }
            });
        }
        self.centre
            .ok_or("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH")?;
        self.area.as_ref().ok_or(
            "ERR exactly one of BYRADIUS, BYBOX and BYPOLYGON can be specified for GEOSEARCH",
        )?;
        match (self.count, self.takes_any) {
            (None, true) => return Err("ERR the ANY argument requires COUNT argument"),
            (Some(_), false) => self.ascends = self.ascends.or(Some(true)),
            _ => {}
        }
        Ok(self)
    }

    /// Returns the number of details that the reply has for each member besides its name.
    pub(super) fn details(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_point].into_iter().map(usize::from).sum()
    }

    fn read_circle(&mut self, rest: &mut Arguments<'_>) -> Result<(), Refusal> {
        let radius = number(rest, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err("ERR radius cannot be negative");
        }
        self.unit = unit(rest.next().ok_or(SYNTAX)?)?;
        self.area = Some(Area::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn read_box(&mut self, rest: &mut Arguments<'_>) -> Result<(), Refusal> {
        let width = number(rest, "ERR need numeric width")?;
        let height = number(rest, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err("ERR height or width cannot be negative");
        }
        self.unit = unit(rest.next().ok_or(SYNTAX)?)?;
        self.area = Some(Area::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// `VERTICES LONGITUDE LATITUDE...`
    fn read_polygon(&mut self, rest: &mut Arguments<'_>) -> Result<(), Refusal> {
        const FEW: Refusal = "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
        let count = rest.next().filter(|_| !rest.0.is_empty()).ok_or(SYNTAX)?;
        let count = integer(count).and_then(|count| i32::try_from(count).ok());
        let count = count.ok_or("ERR invalid number of vertices")?.max(0) as usize;
        if count < 3 || { *rest }.nth(2 * count.min(VERTICES_MAX) - 1).is_none() {
            return Err(FEW);
        } else if count > VERTICES_MAX {
            return Err(limit_errors::MANY_VERTICES);
        }
        let polygon = Polygon::new((0..count).map(|_| point(rest)).collect::<Result<_, _>>()?);
        self.centre = Some(Centre::Point(polygon.centre()));
        self.unit = 1.0;
        self.area = Some(Area::Polygon(polygon));
        Ok(())
    }
}

fn number(rest: &mut Arguments<'_>, refusal: Refusal) -> Result<f64, Refusal> {
    read(rest.next().ok_or(SYNTAX)?).ok_or(refusal)
}

/// `LONGITUDE LATITUDE`
pub(super) fn point(rest: &mut Arguments<'_>) -> Result<Point, Refusal> {
    let point = Point { longitude: number(rest, NO_FLOAT)?, latitude: number(rest, NO_FLOAT)? };
    if point.is_valid() { Ok(point) } else { Err("ERR invalid longitude,latitude pair") }
}

/// Returns the length of the named unit in metres.
pub(super) fn unit(name: &[u8]) -> Result<f64, Refusal> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find(|(other, _)| name.eq_ignore_ascii_case(other.as_bytes()));
    found.map(|(_, metres)| metres).ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")
}
