"""Writes all mutants of a source file into it at once, each behind `crate::mutant::on(NUMBER)`."""

import collections

import tree_sitter
import tree_sitter_rust

PARSER = tree_sitter.Parser(tree_sitter.Language(tree_sitter_rust.language()))
EXPRESSIONS = {"binary_expression", "compound_assignment_expr", "unary_expression", "struct_expression"}

# Where several stand at one place, `order` nests them: inner ones close first and open last.
Insertion = collections.namedtuple("Insertion", "at order text number")


def span_of(source, mutant):
    lines = source.splitlines(keepends=True)

    def offset(line, column):
        return sum(map(len, lines[:line - 1])) + len(lines[line - 1].decode()[:column - 1].encode())

    return offset(**mutant["span"]["start"]), offset(**mutant["span"]["end"])


def around(node, number, before, after):
    size = node.end_byte - node.start_byte
    return [Insertion(node.start_byte, (1, -size, number), before, number), Insertion(node.end_byte, (0, size, -number), after, number)]


def has_let(node):
    return node.type in ("let_chain", "let_condition")


def insertions(source, root, number, mutant):
    """Nothing for a mutant that is no Rust, as `||` in a chain of `let`, or that cannot be switched, as another type behind `impl`."""
    start, end = span_of(source, mutant)
    on, replacement = f"crate::mutant::on({number})", mutant["replacement"]
    if mutant["genre"] == "FnValue":
        if "impl " in mutant["function"]["return_type"]:
            return []
        return [Insertion(start, (1, -len(source), number), f"if {on} {{ return {replacement}; }} ", number)]
    node = root.named_descendant_for_byte_range(start, end)
    if mutant["genre"] == "MatchArm":
        # cargo-mutants also takes `_ if …` for a catch-all. The compiler's error would point at no mutant.
        if not any(arm.type == "match_arm" and arm.child_by_field_name("pattern").text == b"_" for arm in node.parent.children):
            return []
        pattern = node.child_by_field_name("pattern")
        if guard := pattern.child_by_field_name("condition"):
            return around(guard, number, f"!{on} && (", ")")
        return around(pattern, number, "", f" if !{on}")
    while mutant["genre"] != "MatchArmGuard" and node.type not in EXPRESSIONS and not has_let(node):
        node = node.parent
    if has_let(node):
        return []
    changed = source[node.start_byte:start].decode() + replacement + source[end:node.end_byte].decode()
    return around(node, number, f"(if {on} {{ {changed} }} else {{ ", " })")


def weave(source, mutants):
    """The new text, and the bytes of it that belong to each of `mutants` (by number), as (from, to, number)."""
    root = PARSER.parse(source).root_node
    text, places, done = b"", [], 0
    for insertion in sorted(each for number, mutant in mutants.items() for each in insertions(source, root, number, mutant)):
        text += source[done:insertion.at]
        places.append((len(text), len(text) + len(insertion.text.encode()), insertion.number))
        text += insertion.text.encode()
        done = insertion.at
    return text + source[done:], places
