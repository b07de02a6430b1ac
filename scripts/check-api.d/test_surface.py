"""Changes a small crate in each way that check-api must reject or accept, with the real rustdoc."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

import crates
import surface

SUPPORTED = ("demo::api::",)
SOURCE = """
pub mod api {
    #[derive(Clone)] pub struct Open { pub a: u8 }
    pub struct Pair(pub u8);
    pub struct Opaque { secret: u8 }
    pub enum Closed { A, B { b: u8 } }
    #[non_exhaustive] pub enum Growing { G }
    pub trait Codec { fn encode(&self); }
}
#[doc(hidden)] pub mod hidden {
    mod inner { pub struct Thing { pub t: u8 } }
    pub use inner::Thing;
    pub use crate::compat::*;
    impl Thing { pub fn get(&self, key: u8) -> Option<Self> { None } }
    pub enum Mode { X, Y(u8) }
    pub const fn free<T: Copy>(value: T) {}
}
mod compat { pub use crate::hidden::Thing as Old; }
"""
# The old text, the new text, and the start of the expected problem.
BREAKS = [
    ("pub const fn", "const fn", "hidden::free: removed"),
    ("pub const fn", "pub fn", "hidden::free: removed: const-fn"),
    ("T: Copy", "T: Copy + Send", "hidden::free: changed"),
    ("pub use crate::compat::*;", "", "hidden::Old: removed"),
    ("pub fn get", "fn get", "hidden::Thing::get: removed"),
    ("key: u8", "key: u16", "hidden::Thing::get: changed"),
    ("get(&self", "get(&mut self", "hidden::Thing::get: changed"),
    ("Option<Self>", "Option<u8>", "hidden::Thing::get: changed"),
    ("pub t: u8", "t: u8", "hidden::Thing::t: removed"),
    ("pub t: u8", "pub t: i8", "hidden::Thing::t: changed"),
    ("X, ", "", "hidden::Mode::X: removed"),
    ("Y(u8)", "Y(i8)", "hidden::Mode::Y::0: changed"),
    ("#[derive(Clone)]", "", "api::Open: removed: impl Clone"),
    ("secret: u8", "secret: *const u8", "api::Opaque: removed: impl Send"),
    ("pub a: u8", "pub a: u8, pub z: u8", "api::Open: breaks"),
    ("pub a: u8", "pub a: u8, z: u8", "api::Open: breaks"),
    ("Pair(pub u8", "Pair(pub u8, u8", "api::Pair: breaks"),
    ("A, ", "A, Z, ", "api::Closed: breaks"),
    ("b: u8", "b: u8, z: u8", "api::Closed::B: breaks"),
    ("pub enum Closed", "#[non_exhaustive] pub enum Closed", "api::Closed: breaks"),
    ("fn encode", "fn z(); fn encode", "api::Codec: changed"),
    ("pub enum Mode", "pub fn z() {} pub enum Mode", "hidden::z: new in a hidden"),
    ("pub fn get", "pub fn z() {} pub fn get", "hidden::Thing::z: new in a hidden"),
    ("pub t: u8", "pub t: u8, pub z: u8", "hidden::Thing::z: new in a hidden"),
    ("X, ", "X, Z, ", "hidden::Mode::Z: new in a hidden"),
    ("pub trait", "pub struct Z; pub trait", "api::Z: new struct"),
    ("pub trait", "pub enum Z { A } pub trait", "api::Z: new enum"),
]
COMPATIBLE_CHANGES = [
    ("inner", "moved"),
    ("key", "renamed"),
    ("Option<Self>", "Option<Thing>"),
    ("(Clone)", "(Clone, Debug)"),
    ("{ G }", "{ G, H }"),
    ("secret: u8", "secret: u8, pub z: u8"),
    ("fn encode", "fn z() {} fn encode"),
    ("pub trait", "#[non_exhaustive] pub struct Z; pub use crate::hidden::Mode; pub trait"),
]


# Re-exports SOURCE from another crate, and implements a trait that names one of its types.
FACADE = """
pub use demo_inner::{api, hidden};
pub struct Outer;
impl From<&api::Open> for Outer { fn from(_: &api::Open) -> Self { Self } }
"""


def document(source, name, *options):
    rustdoc = Path(__file__).resolve().with_name("rustdoc")
    command = [rustdoc, "-", "--edition=2024", f"--crate-name={name}", "--crate-type=lib", "-o", "-"]
    return json.loads(subprocess.check_output([*command, *options], input=source, text=True))


def facts_of(source, released):
    merged = crates.merge([document(source, "demo")])
    return surface.Crate(merged, "demo").surface(released, SUPPORTED)


def facts_of_two_crates(inner, released):
    with tempfile.TemporaryDirectory() as directory:
        library = f"{directory}/libdemo_inner.rmeta"
        command = "rustc - --edition=2024 --crate-name=demo_inner --crate-type=lib --emit=metadata"
        subprocess.run([*command.split(), "-Awarnings", "-o", library], input=inner, text=True, check=True)
        outer = document(FACADE, "demo", f"--extern=demo_inner={library}")
    merged = crates.merge([outer, document(inner, "demo_inner")])
    return surface.Crate(merged, "demo").surface(released, SUPPORTED)


class SurfaceTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        text = surface.dump(surface.promises(facts_of(SOURCE, set()), set(), SUPPORTED))
        cls.released = surface.parse(text.splitlines())

    def problems(self, changes, allowed=()):
        source = SOURCE
        for old, new in changes:
            self.assertIn(old, source)
            source = source.replace(old, new)
        current = facts_of(source, self.released)
        return "\n".join(surface.problems(self.released, current, set(allowed), SUPPORTED))

    def test_each_break_is_reported(self):
        for old, new, expected in BREAKS:
            with self.subTest(old=old, new=new):
                self.assertIn(f"demo::{expected}", self.problems([(old, new)]))

    def test_compatible_changes_pass(self):
        self.assertEqual(self.problems(COMPATIBLE_CHANGES), "")

    def test_list_has_exactly_the_new_names(self):
        allowed = ["demo::hidden::Mode::Z"]
        self.assertEqual(self.problems([("X, ", "X, Z, ")], allowed), "")
        self.assertIn("remove it from internal.txt", self.problems([], allowed))

    def test_internal_names_are_not_released(self):
        change = ("pub enum Mode", "pub struct Z { pub z: u8 } pub enum Mode")
        self.assertEqual(self.problems([change], ["demo::hidden::Z"]), "")
        facts = facts_of(SOURCE.replace(*change), self.released)
        self.assertEqual(surface.promises(facts, {"demo::hidden::Z"}, SUPPORTED), self.released)

    def test_items_are_followed_into_another_crate(self):
        one_crate = facts_of(SOURCE + FACADE.replace("pub use demo_inner::{api, hidden};", ""), set())
        self.assertEqual(facts_of_two_crates(SOURCE, one_crate), one_crate)
        changed = facts_of_two_crates(SOURCE.replace("key: u8", "key: u16"), one_crate)
        self.assertEqual({fact.path for fact in one_crate - changed}, {"demo::hidden::Thing::get"})


if __name__ == "__main__":
    unittest.main()
