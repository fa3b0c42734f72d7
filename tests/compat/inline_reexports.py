"""Merges the rustdoc JSON of a workspace into that of one crate, as its users see it.

Usage: inline_reexports.py DIRECTORY CRATE > CRATE.json

Rustdoc describes a re-export from another crate only by its name, so tools that read the JSON miss
every change to such an item. In the output, these items belong to CRATE.

A program that fills in `ringlane::config` also needs the types of its public fields, such as
`Eviction`. Those that are not re-exported appear in a module of their own, `setting_types`.
"""

import json
import sys
from pathlib import Path

# The fields through which an item contains others.
CHILDREN = ("items", "fields", "variants", "impls", "tuple")
# All fields whose numbers are ids.
ID_FIELDS = {*CHILDREN, "id", "implementations", "parent"}
SETTING_TYPES = "setting_types"


class Workspace:
    """The items of all crates, under ids that are the same in each crate."""

    def __init__(self, directory, name):
        self.ids, self.items, self.paths, self.crate_ids = {}, {}, {}, {name: 0}
        crates = {path.stem: json.loads(path.read_bytes()) for path in sorted(directory.glob("*.json"))}
        self.header = crates[name]
        for crate_name, crate in crates.items():
            self.add(crate_name, crate)
        self.root = self.id_of(name, self.header, self.header["root"])

    def id_of(self, name, crate, local_id):
        """An item with a path is identified by it. Others, such as fields, are local to their crate."""
        summary = crate["paths"].get(str(local_id))
        key = (summary["kind"], *summary["path"]) if summary else (name, local_id)
        return self.ids.setdefault(key, len(self.ids))

    def add(self, name, crate):
        def renumbered(node, field=None):
            if isinstance(node, dict):
                return {key: renumbered(value, key) for key, value in node.items()}
            if isinstance(node, list):
                return [renumbered(value, field) for value in node]
            return self.id_of(name, crate, node) if type(node) is int and field in ID_FIELDS else node

        for item in crate["index"].values():
            copy = renumbered({**item, "links": {}, "docs": None})
            # A crate also lists some items of its dependencies, but only their owner's are complete.
            if item["crate_id"] == 0 or copy["id"] not in self.items:
                self.items[copy["id"]] = {**copy, "crate_id": min(item["crate_id"], 1)}
        for local_id, summary in crate["paths"].items():
            crate_id = self.crate_ids.setdefault(summary["path"][0], len(self.crate_ids))
            self.paths[self.id_of(name, crate, int(local_id))] = {**summary, "crate_id": crate_id}

    def reachable(self, root, with_hidden=False):
        """The ids of `root` and of the workspace's items that it contains or re-exports."""
        found, queue = set(), [root]
        while queue:
            key = queue.pop()
            if key in self.items and key not in found and (with_hidden or not is_hidden(self.items[key])):
                found.add(key)
                inner = self.items[key]["inner"]
                queue.extend([inner["use"]["id"]] if "use" in inner else numbers(inner, CHILDREN))
        return found

    def add_setting_types(self):
        """Adds the module `setting_types` to a crate that has a module `config`."""
        members = [self.items[key] for key in self.items[self.root]["inner"]["module"]["items"]]
        uses = [(it["inner"].get("use") or it) for it in members]
        found = set().union(*(self.reachable(it["id"]) for it in uses if it["name"] == "config"))
        public, queue, types = self.reachable(self.root), sorted(found), []
        while queue:
            field = self.items[queue.pop()]["inner"].get("struct_field")
            for key in numbers(field, ["id"]):
                if key in self.items and key not in found:
                    added = self.reachable(key) - found
                    found |= added
                    queue.extend(sorted(added))
                    types += [key] * (key not in public)
        items = [self.add_item(None, {"use": self.use_of(key)}) for key in types]
        module = self.add_item(SETTING_TYPES, {"module": {"is_crate": False, "is_stripped": False, "items": items}})
        self.items[self.root]["inner"]["module"]["items"].append(module)

    def use_of(self, key):
        path = self.paths[key]["path"]
        return {"source": "::".join(path), "name": path[-1], "id": key, "is_glob": False}

    def add_item(self, name, inner):
        key = self.ids.setdefault(("added", len(self.ids)), len(self.ids))
        self.items[key] = {**self.items[self.root], "id": key, "name": name, "attrs": [], "inner": inner}
        return key

    def merged(self):
        index = {key: self.items[key] for key in sorted(self.reachable(self.root, with_hidden=True))}
        for key, item in index.items():
            if module := item["inner"].get("module"):
                module["is_crate"] = key == self.root
            if key in self.paths and item["crate_id"] == 0:
                self.paths[key]["crate_id"] = 0
        named = set(numbers(list(index.values()), ["id"]))
        paths = {key: summary for key, summary in self.paths.items() if key in named}
        example = next(iter(self.header["external_crates"].values()))
        others = {number: {**example, "name": name} for name, number in self.crate_ids.items() if number}
        return {**self.header, "root": self.root, "index": index, "paths": paths, "external_crates": others}


def is_hidden(item):
    return "doc(hidden)" in str(item["attrs"])


def numbers(node, fields, field=None):
    """The numbers anywhere in `node` that are the value, or in the list, of one of the `fields`."""
    if isinstance(node, dict):
        for key, value in node.items():
            yield from numbers(value, fields, key)
    elif isinstance(node, list):
        for value in node:
            yield from numbers(value, fields, field)
    elif type(node) is int and field in fields:
        yield node


if __name__ == "__main__":
    workspace = Workspace(Path(sys.argv[1]), sys.argv[2])
    workspace.add_setting_types()
    sys.stdout.write(json.dumps(workspace.merged()))
