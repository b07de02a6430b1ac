"""Finds the names of the settings in a jar of Apache ZooKeeper, from its string constants."""

import re
import struct
import zipfile
from collections import defaultdict
from collections.abc import Iterator

# Tags of a class file's constant pool, and the sizes of entries that do not have 5 bytes (JVMS 4.4).
UTF8, LONG, DOUBLE, STRING = 1, 5, 6, 8
ENTRY_BYTES = {LONG: 9, DOUBLE: 9, 7: 3, STRING: 3, 15: 4, 16: 3, 19: 3, 20: 3}
# Stands for a variable in the constant that javac generates for a concatenation.
VARIABLE = "\x01"


def string_constants(code: bytes) -> list[str]:
    """Returns the string constants of a class file."""
    texts, strings = {}, []
    (count,), index, offset = struct.unpack_from(">H", code, 8), 1, 10
    while index < count:
        tag, number = struct.unpack_from(">BH", code, offset)
        if tag == UTF8:
            texts[index] = code[offset + 3 : offset + 3 + number].decode(errors="replace")
        elif tag == STRING:
            strings.append(number)
        offset += 3 + number if tag == UTF8 else ENTRY_BYTES.get(tag, 5)
        index += 2 if tag in (LONG, DOUBLE) else 1
    return [texts[number] for number in strings]


def setting_names(class_name: str, constant: str) -> Iterator[str]:
    """Yields the settings that a constant may name. A family of keys is represented by one member."""
    if class_name.endswith("X509Util") and re.fullmatch(VARIABLE + r"[\w.-]+", constant):
        yield f"zookeeper.ssl.{constant[1:]}"
        if not class_name.startswith("Client"):
            yield f"zookeeper.ssl.quorum.{constant[1:]}"
    elif re.fullmatch(r"(?!org\.)[a-z]\w*(\.[\w-]+)+", name := constant.replace(VARIABLE, "1")):
        yield name
    elif class_name == "QuorumPeerConfig" and re.fullmatch(r"[a-z]\w+", constant):
        yield constant


def settings_of(jar: str) -> dict[str, set[str]]:
    """Returns each system property or key of zoo.cfg, with the paths of the classes that name it."""
    found = defaultdict(set)
    with zipfile.ZipFile(jar) as archive:
        for path in (name for name in archive.namelist() if name.endswith(".class")):
            class_name = path.rpartition("/")[2].removesuffix(".class")
            for constant in string_constants(archive.read(path)):
                for name in setting_names(class_name, constant):
                    found[name].add(path)
    return found
