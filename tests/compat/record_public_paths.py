"""Turns rustdoc's JSON for a crate into Rust source that uses each of its public items.

Usage: record_public_paths.py CRATE.json > CRATE.rs.in

CRATE.json comes from `inline_reexports.py`.

The output compiles only while every recorded path, signature, field, variant and trait
implementation exists. `public_paths.rs` includes it. Types of the internal crates are written as
`internal::NAME`, and types of third-party crates are left to inference.
"""

import json
import sys
from collections import deque

STANDARD = {"core", "alloc", "std"}
# Rustdoc names the private module that defines a type of the standard library.
STANDARD_MODULES = {
    "cell", "cmp", "collections", "convert", "default", "error", "ffi", "fmt", "fs", "future",
    "hash", "io", "iter", "marker", "net", "num", "ops", "option", "path", "rc", "result", "str",
    "string", "sync", "task", "thread", "time", "vec", "boxed", "borrow", "clone", "pin",
}  # fmt: skip
STANDARD_SUBMODULES = {"atomic", "mpsc", "fd"}
PRELUDE = {
    "Option", "Vec", "String", "Box", "Clone", "Copy", "Default", "Eq", "PartialEq", "Ord",
    "PartialOrd", "Send", "Sync", "From", "Into", "Iterator", "IntoIterator", "Fn", "FnMut",
    "FnOnce", "AsRef", "Sized",
}  # fmt: skip
# Types in public signatures that even their own crate does not export.
UNEXPORTED = [["net_ring", "queue", "Queue"]]
UNRECORDED_TRAITS = {"StructuralPartialEq", "Drop", "TrivialClone"}


class UnnameableError(Exception):
    """A type has no path that a program could write."""


class Recorder:
    """Walks the public modules of one crate."""

    def __init__(self, crate):
        self.index, self.paths = crate["index"], crate["paths"]
        self.public, self.names = [], {}
        self.keeps_lifetimes, self.self_type = False, None
        root = self.item(crate["root"])
        queue = deque([(root["name"], root)])
        while queue:
            prefix, module = queue.popleft()
            for name, item in self.members(module):
                path = f"{prefix}::{name}"
                self.public.append((path, item))
                if item:
                    self.names.setdefault(item["id"], path)
                    if "module" in item["inner"]:
                        queue.append((path, item))

    def item(self, key):
        return self.index.get(str(key))

    def members(self, module):
        for item in map(self.item, module["inner"]["module"]["items"]):
            if "doc(hidden)" in str(item["attrs"]):
                continue
            use = item["inner"].get("use")
            if use and use["is_glob"]:
                yield from self.members(self.item(use["id"]))
            elif use:
                target = self.item(use["id"])
                yield use["name"], target if target and target["crate_id"] == 0 else None
            elif item["name"] != "setting_types":
                yield item["name"], item

    def name(self, key):
        if key in self.names:
            return self.names[key]
        crate, *rest = self.paths.get(str(key), {"path": [""]})["path"]
        if crate in STANDARD:
            if rest[-1] in PRELUDE or rest == ["result", "Result"]:
                return rest[-1]
            modules = [it for it in rest[1:-1] if it in STANDARD_SUBMODULES]
            if rest[0] in STANDARD_MODULES or modules:
                return "::".join(["std", rest[0], *modules[:1], rest[-1]])
        if crate.startswith("ringlane_") and crate != "ringlane_client" and rest not in UNEXPORTED:
            return f"internal::{rest[-1]}"
        raise UnnameableError

    def lifetime(self, name):
        return name if self.keeps_lifetimes or name == "'static" else "'_"

    def path(self, path):
        name, arguments = self.name(path["id"]), path.get("args") or {}
        if call := arguments.get("parenthesized"):
            output = f" -> {self.type(call['output'])}" if call["output"] else ""
            return f"{name}({', '.join(map(self.type, call['inputs']))}){output}"
        angled, words = arguments.get("angle_bracketed", {}), []
        for argument in angled.get("args", []):
            if "lifetime" in argument:
                words.append(self.lifetime(argument["lifetime"]))
            else:
                words.append(self.type(argument["type"]) if "type" in argument else "_")
        for constraint in angled.get("constraints", []):
            if equal := constraint["binding"].get("equality"):
                words.append(f"{constraint['name']} = {self.type(equal['type'])}")
            else:
                words.append(f"{constraint['name']}: {self.bounds(constraint['binding']['constraint'])}")
        return f"{name}<{', '.join(words)}>" if words else name

    def bounds(self, bounds):
        words = []
        for bound in bounds:
            if "outlives" in bound:
                words.append(self.lifetime(bound["outlives"]))
            elif trait := bound.get("trait_bound"):
                maybe = "?" if trait["modifier"] == "maybe" else ""
                words.append(maybe + self.path(trait["trait"]))
        return " + ".join(words)

    def type(self, node):
        """The type as source text, with `_` for each part that cannot be named."""
        try:
            return self.named_type(*next(iter(node.items())))
        except UnnameableError:
            return "_"

    def named_type(self, kind, it):
        if kind == "resolved_path":
            return self.path(it)
        if kind in ("primitive", "generic") and it != "never":
            return self.self_type if it == "Self" else it
        if kind == "borrowed_ref":
            lifetime = self.lifetime(it["lifetime"] or "'_")
            lifetime = "" if lifetime == "'_" else f"{lifetime} "
            return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
        if kind == "tuple":
            return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
        if kind == "slice":
            return f"[{self.type(it)}]"
        if kind == "array":
            # The length is left open, because a table such as `ALL` may grow.
            return f"[{self.type(it['type'])}; _]"
        if kind == "dyn_trait":
            return f"(dyn {' + '.join(self.path(each['trait']) for each in it['traits'])})"
        if kind == "impl_trait" and self.keeps_lifetimes:
            return f"impl {self.bounds(it)}"
        raise UnnameableError

    def call(self, callee, function, outer=()):
        """A call with arguments of the recorded types, whose result has the recorded type."""
        signature, generics = function["sig"], function["generics"]
        parameters = [*outer, *generics["params"]]
        self.keeps_lifetimes = any("type" in it["kind"] for it in parameters)
        inputs = [self.type(node) for _, node in signature["inputs"]]
        declared = [it["name"] for it in parameters if "lifetime" in it["kind"]]
        for it in parameters:
            if "type" in it["kind"] and not it["kind"]["type"]["is_synthetic"]:
                declared.append(f"{it['name']}: {self.bounds(it['kind']['type']['bounds'])}")
        predicates = [it["bound_predicate"] for it in generics["where_predicates"]]
        where = ", ".join(f"{self.type(p['type'])}: {self.bounds(p['bounds'])}" for p in predicates)
        is_generic, self.keeps_lifetimes = self.keeps_lifetimes, False
        output = self.type(signature["output"]) if signature["output"] else "()"
        if function["header"]["is_unsafe"]:
            return check(f"let _ = {callee};")
        opaque = [f"a{at}: {it}" for at, it in enumerate(inputs) if "impl " in it]
        arguments = [
            f"a{at}" if "impl " in it else f"any::<{it}>()" for at, it in enumerate(inputs)
        ]
        body = f"let _: {output} = {callee}({', '.join(arguments)});"
        if function["header"]["is_async"]:
            body = f"let _ = async move {{ {body[:-1]}.await; }};"
        if not is_generic:
            return check(body)
        head = f"fn call<{', '.join(declared)}>({', '.join(opaque)})"
        return check(f"{head}{f' where {where}' if where else ''} {{ {body} }}")

    def fields(self, kind):
        """The names and types of the public fields of a struct or variant."""
        named = kind.get("plain") or kind.get("struct") if isinstance(kind, dict) else None
        keys = named["fields"] if named else kind["tuple"] if isinstance(kind, dict) else []
        items = [self.item(key) for key in keys if key is not None]
        nodes = [(it["name"], it["inner"]["struct_field"]) for it in items]
        return [(name, "_" if "generic" in node else self.type(node)) for name, node in nodes]

    def data_type(self, path, inner):
        parameters = inner["generics"]["params"]
        holes = ["'_" if "lifetime" in it["kind"] else "()" for it in parameters]
        own = f"{path}<{', '.join(holes)}>" if holes else path
        self.self_type = own
        for name, field in self.fields(inner.get("kind")):
            yield check(f"let _: *const {field} = &raw const any::<&{own}>().{name};")
        for variant in map(self.item, inner.get("variants", [])):
            fields = self.fields(variant["inner"]["variant"]["kind"])
            pattern = "".join(f"{name}: f{at}, " for at, (name, _) in enumerate(fields))
            uses = "".join(f" let _: *const {it} = f{at};" for at, (_, it) in enumerate(fields))
            pattern = f"{path}::{variant['name']} {{ {pattern}.. }}"
            yield check(f"if let {pattern} = any::<&{own}>() {{{uses} }}")
        traits = set()
        for block in (self.item(key)["inner"]["impl"] for key in inner["impls"]):
            if block["trait"] is None:
                yield from self.inherent(path, block)
            elif block["for"].get("resolved_path", {}).get("id") in self.names:
                traits.add(self.implemented(block, path))
        if traits := sorted(filter(None, traits)):
            yield check(f"fn has<T: {' + '.join(traits)}>() {{}} has::<{own}>();")

    def implemented(self, block, path):
        """The trait of an `impl` block for the type at `path`, if it is worth recording."""
        if block["blanket_impl"] or block["is_negative"] or is_for_one_argument(block):
            return None
        if self.names[block["for"]["resolved_path"]["id"]] != path:
            return None
        try:
            trait = self.path(block["trait"])
        except UnnameableError:
            return None
        if block["is_synthetic"] and trait not in ("Send", "Sync"):
            return None
        if trait.split("::")[-1] in UNRECORDED_TRAITS or any(
            it in trait for it in ("&", "<_", "'_")
        ):
            return None
        return trait

    def inherent(self, path, block):
        self.self_type = self.type(block["for"])
        # `Cache<A>` and `Cache<B>` may each have a function of the same name.
        if is_for_one_argument(block):
            path = f"<{self.self_type}>"
        for member in map(self.item, block["items"]):
            inner, name = member["inner"], f"{path}::{member['name']}"
            if "function" in inner:
                yield self.call(name, inner["function"], block["generics"]["params"])
            else:
                yield check(f"let _: {self.type(inner['assoc_const']['type'])} = {name};")

    def trait(self, path, inner):
        self.self_type = "T"
        for member in map(self.item, inner["items"]):
            if function := member["inner"].get("function"):
                bound = {"trait": {"id": inner["id"]}, "modifier": "none"}
                kind = {"type": {"is_synthetic": False, "bounds": [{"trait_bound": bound}]}}
                yield self.call(
                    f"{path}::{member['name']}", function, [{"name": "T", "kind": kind}]
                )

    def lines(self):
        for path, item in sorted(self.public, key=lambda it: it[0]):
            yield f"use {path} as _;"
            if not item or self.names[item["id"]] != path:
                continue
            ((kind, inner),) = item["inner"].items()
            if kind in ("struct", "enum"):
                yield from self.data_type(path, inner)
            elif kind == "trait":
                yield from self.trait(path, {**inner, "id": item["id"]})
            elif kind == "function":
                yield self.call(path, inner)
            elif kind in ("constant", "static"):
                yield check(f"let _: *const {self.type(inner['type'])} = &{path};")


def is_for_one_argument(block):
    """Whether an `impl` block is for `Type<Other>`, and not for every `Type<T>`."""
    arguments = (block["for"]["resolved_path"]["args"] or {}).get("angle_bracketed", {})
    return any("resolved_path" in it.get("type", {}) for it in arguments.get("args", []))


def check(statements):
    """An item that type-checks the statements and never executes them."""
    return f"const _: fn() = || {{ {statements} }};"


if __name__ == "__main__":
    with open(sys.argv[1], encoding="utf-8") as file:
        recorder = Recorder(json.load(file))
    print("// Generated by tests/compat/record_public_paths.py. Do not edit.")
    print("\n".join(recorder.lines()))
