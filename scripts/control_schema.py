"""The schema of the control API and of `chunkctl … -o json`, from the types that are encoded and their comments.

Used by scripts/generate. A struct's stored properties are the fields of an object; an enum's cases are the values of a text.
"""
import json
import re
from pathlib import Path

import swift_types
from programs import Json

MODULES = ["ChunkCore", "ControlAPI", "ControlTool", "ImageBuild", "PeerNetwork"]

# Answers of chunkctl, by command; a command without a type of its own prints the answer of chunkd.
ANSWERS = {
    "image build": "BuildResult", "image index": "ImageIndexOutput", "image inspect": "ImageInspection", "image ls": "ImagesReply",
    "image ls REF": "FileListOutput", "image extract": "ExtractOutput",
    "image rm": "RemoveImageReply", "mount": "MountReply", "umount": "UmountOutput", "images": "ImagesReply",
    "stat": "StatReply", "peers": "PeersReply", "faults": "FaultsReply", "events": "EventsReply",
    "stat --cluster": "ClusterReply", "images --cluster": "ClusterReply",
    "events --follow": "NodeEvent", "spans": "SpansReply", "top": "RatesOutput", "explain": "ExplainReply",
    "drain": "DrainReply", "limits": "LimitsReply", "pki init": "PKIResult", "pki issue": "PKIResult",
    "cluster init": "MemberOutput", "cluster invite": "InviteOutput", "cluster join": "MemberOutput",
    "retain": "RetainReply",
    "pki inspect": "PKIReports", "prefetch": "PrefetchReply", "verify": "VerifyReply", "pin": "PinReply", "unpin": "PinReply",
    "gc": "GarbageReply", "trace record": "TraceRecordOutput", "trace attach": "TraceAttachOutput",
    "trace show": "TraceShowOutput", "mirror install": "MirrorReply", "mirror remove": "MirrorReply",
    "mirror status": "MirrorReply", "mirror derive": "MirrorReply",
    "doctor": "DoctorReply", "support-bundle": "SupportOutput", "version": "VersionOutput",
    "gate-options": "OptionsOutput", "snapshot-options": "OptionsOutput", "error": "ErrorOutput",
}
# Fields that a command adds to its type.
ADDED: dict[str, Json] = {"mount": {"directory": {"type": "string", "description": "Where the image was mounted."}}}
# Properties whose fields stand among those of the type that has them.
MERGED = {("ControlTool.PKIResult", "report")}

LEAVES: dict[str, Json] = {
    "Swift.String": {"type": "string"}, "Swift.Bool": {"type": "boolean"}, "Swift.Double": {"type": "number"},
    "Swift.Int": {"type": "integer"}, "Swift.Int32": {"type": "integer"}, "Swift.Int64": {"type": "integer"},
    "Swift.UInt8": {"type": "integer", "minimum": 0},
    "Swift.UInt32": {"type": "integer", "minimum": 0}, "Swift.UInt64": {"type": "integer", "minimum": 0},
    "ChunkCore.Digest": {"type": "string", "pattern": "^sha256:[0-9a-f]{64}$"},
    "ChunkCore.TraceID": {"type": "string", "pattern": "^[0-9a-f]{32}$"},
    "ChunkCore.SpanID": {"type": "string", "pattern": "^[0-9a-f]{16}$"},
    "ControlAPI.SpanValue": {"type": ["string", "integer", "boolean"]},
}
VERSION: Json = {"const": "chunkd/v1"}
# The bodies of the control API. `Versioned` adds apiVersion to each, which a request may leave out.
BODY = re.compile(r"(?:ChunkCore|ControlAPI)\.\w+(Request|Reply)")


class Schema:
    def __init__(self, plan: Path) -> None:
        self.structs, self.enums = swift_types.encodable(plan, MODULES)
        self.definitions: dict[str, Json] = {}

    def value(self, full: str) -> Json:
        base, argument = swift_types.generic(full)
        if base == "Swift.Optional":
            return self.value(argument)
        if base == "Swift.Dictionary":
            return {"type": "object", "additionalProperties": self.value(argument)}
        if base == "Swift.Array":
            return {"type": "array", "items": self.value(argument)}
        if full in LEAVES:
            return dict(LEAVES[full])
        if full in self.enums:
            return {"enum": self.enums[full]}
        if full not in self.structs:
            raise SystemExit(f"generate: no schema for {full}: add it to LEAVES, or its module to MODULES")
        if BODY.fullmatch(full):
            return self.object(full, is_nested=True)
        # A type within another is that one's alone.
        return self.object(full) if full.count(".") > 1 else self.reference(full)

    def reference(self, full: str) -> Json:
        name = full.split(".", 1)[1]
        if name not in self.definitions:
            self.definitions[name] = {}
            self.definitions[name] = self.object(full)
        return {"$ref": f"#/$defs/{name}"}

    def object(self, full: str, is_nested: bool = False) -> Json:
        properties: Json = {}
        required: list[str] = []
        if not is_nested and (body := BODY.fullmatch(full)):
            is_reply = body[1] == "Reply"
            properties["apiVersion"] = VERSION if is_reply else {**VERSION, "description": "`chunkd/v1`, or left out."}
            required += ["apiVersion"] if is_reply else []
        for field in self.structs[full]:
            if (full, field.name) in MERGED:
                merged = self.object(field.type)
                properties.update(merged["properties"])
                required += merged["required"]
                continue
            if field.key is None:
                raise SystemExit(f"generate: {full}.{field.name} has no coding key")
            if re.search(r"([sS]ize|Offset)$", field.key):
                raise SystemExit(f"generate: {full}.{field.key}: a name ends with its unit, such as Bytes")
            value = self.value(field.type)
            if field.comment:
                # nil is written by leaving the field out.
                value["description"] = re.sub(r"\bnil\b", "missing", re.sub(r"\bNil\b", "Missing", field.comment))
            properties[field.key] = value
            if swift_types.generic(field.type)[0] != "Swift.Optional":
                required.append(field.key)
        return {"type": "object", "properties": properties, "required": required}

    def answer(self, command: str, name: str) -> Json:
        """An answer of chunkctl, which has apiVersion whatever its type."""
        about = {"description": "chunkctl, on standard error" if command == "error" else f"chunkctl {command} -o json"}
        found = [full for module in MODULES if (full := f"{module}.{name}") in self.structs]
        if len(found) != 1:
            raise SystemExit(f"generate: no type {name}, or several: {found}")
        if BODY.fullmatch(found[0]) and command not in ADDED:
            return {**about, **self.reference(found[0])}
        out = self.object(found[0])
        added = {"apiVersion": VERSION, **ADDED.get(command, {})}
        out["properties"] = {**added, **out["properties"]}
        out["required"] = [*added, *(field for field in out["required"] if field not in added)]
        return {**about, **out}


def laid_out(value: object, indent: str = "") -> str:
    """JSON for people: what fits a line has one."""
    line = json.dumps(value, ensure_ascii=False)
    if len(indent) + len(line) <= 150 or not isinstance(value, (dict, list)):
        return line
    inner = indent + "  "
    if isinstance(value, list):
        return "[\n" + ",\n".join(inner + laid_out(item, inner) for item in value) + f"\n{indent}]"
    fields = [f"{inner}{json.dumps(key)}: {laid_out(item, inner)}" for key, item in value.items()]
    return "{\n" + ",\n".join(fields) + f"\n{indent}}}"


def text(plan: Path) -> str:
    schema = Schema(plan)
    answers = {
        command.replace(" --", "-").replace(" ", "-"): schema.answer(command, name) for command, name in ANSWERS.items()}
    for full in sorted(schema.structs):
        if BODY.fullmatch(full) or full == "ControlAPI.ProgressReport":
            schema.reference(full)
    document = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "chunkd's control API, and what chunkctl prints with -o json",
        "description": "Within chunkd/v1 fields are only added: skip those you do not know. Sizes are in bytes, times in seconds. "
                       "What chunkctl prints is defined under its command (image-build), what the API takes and answers under "
                       "its type (ImagesReply).",
        "$defs": {**answers, **dict(sorted(schema.definitions.items()))},
    }
    return laid_out(document) + "\n"
