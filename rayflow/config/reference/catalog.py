"""One walk over the options classes, from each kind of job down to every built-in kind of plugin.

The type of a setting is recorded as JSON Schema, in which `$ref` names a block or a family of the catalog.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel, BeforeValidator, TypeAdapter, WrapValidator
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined, to_jsonable_python

from rayflow.config.benchmarks import PRESETS
from rayflow.config.job_kinds import JOB_KINDS, JobKind
from rayflow.config.reference.descriptions import described, kind_summary, summary
from rayflow.core.options import Family, key_aliases
from rayflow.core.registry import FAMILIES, KIND_ALIASES, load_object, resolve
from rayflow.selection.beta import BetaTarget
from rayflow.training.options import CHOSEN, TrainOptions

Schema = dict[str, Any]
DEFINITIONS = "#/definitions/"
CLUSTER = "rayflow.cluster.sizing:ClusterOptions"
"""The settings of `rayflow cluster render --set`. They are in a higher layer, so they are imported by name."""

_STRING: Schema = {"type": "string"}
_NULL: Schema = {"type": "null"}


def reference(name: str) -> Schema:
    """The type of a setting that holds a block or a family."""
    return {"$ref": DEFINITIONS + name}


def _list(items: Schema) -> Schema:
    return {"type": "array", "items": items}


# What validators accept in addition to the annotated types. A validator's code cannot be read, so these are listed.
SHORT_BLOCKS: dict[str, tuple[Schema, str]] = {
    "PromptSource": (_list(reference("PromptSource")), "A list of datasets is short for `{mix: [..]}`."),
    "BenchmarkOptions": ({"enum": list(PRESETS)}, f"A preset's name is enough: `{'`, `'.join(PRESETS)}`."),
    "SideOptions": (_STRING, "`sft`, `target`, a run directory or a model's name is enough."),
    "Criterion": (_STRING, "A string is short for `{criterion: ..}`."),
    "RubricOptions": (_list(reference("Criterion")), "A list is short for `{criteria: [..]}`."),
    "PromoteOptions": ({"type": "boolean"}, "`true` uses the defaults."),
    "Toleration": (_STRING, "A taint is enough: `key=value:Effect`."),
}
_SHORT_SETTINGS: dict[tuple[str, str], list[Schema]] = {
    ("PromptSource", "without"): [_list({"anyOf": [_STRING, reference("PromptSource")]})],
    ("NotifyOptions", "command"): [
        *(_STRING, _list({"type": ["string", "number"]})),
        *(reference("CommandOptions"), _list(reference("CommandOptions")), _NULL),
    ],
}
"""Settings whose validators accept more than a single item for a list, each with all of its types."""
_OTHER_NAMES = {("Criterion", "weight"): ("points",)}


@dataclass(frozen=True)
class Setting:
    """One key of a block.

    Attributes:
        default: as a JSON value; of a block, only the keys that differ from the block's own defaults.
        description: empty if the code has none.
        owner: the class that declares the setting, which may be a base of the block's class.
    """

    name: str
    aliases: tuple[str, ...]
    owner: type
    type: Schema
    required: bool
    default: Any
    description: str


@dataclass
class Block:
    """One options class.

    Attributes:
        name: its key in the catalog, and in the definitions of the JSON Schema.
        paths: the dotted paths at which it appears. The first path is used in the reference.
        root: the name of the job's or the kind's block below which the first path is.
    """

    name: str
    model: type[BaseModel]
    summary: str
    paths: list[str]
    root: str
    settings: list[Setting] = field(default_factory=list)


@dataclass
class Kinds:
    """One family of plugins: the paths at which a kind is chosen, and the block of each built-in kind."""

    paths: list[str] = field(default_factory=list)
    blocks: dict[str, Block] = field(default_factory=dict)


class Catalog:
    """Every block of settings, in the order of the reference."""

    def __init__(self, with_cluster: bool = False) -> None:
        self.blocks: dict[str, Block] = {}
        self.families = {family: Kinds() for family in FAMILIES}
        self.jobs: list[tuple[JobKind, Block]] = [(job, self._root(job.schema)) for job in JOB_KINDS]
        for family, kinds in self.families.items():
            for kind in FAMILIES[family]:
                kinds.blocks[kind] = self._kind(family, kind)
        self.cluster = self._root(load_object(CLUSTER, "settings")) if with_cluster else None

    def undescribed(self) -> list[str]:
        """The settings that have no description, as "module.Class.setting"."""
        settings = (setting for block in self.blocks.values() for setting in block.settings)
        return sorted(
            {f"{s.owner.__module__}.{s.owner.__qualname__}.{s.name}" for s in settings if not s.description}
        )

    def _root(self, model: type[BaseModel]) -> Block:
        return self._add(Block(model.__name__, model, summary(model), [""], model.__name__))

    def _kind(self, family: str, kind: str) -> Block:
        chosen, name = resolve(family, kind), f"{family}.{kind}"
        block = Block(name, chosen.Config, kind_summary(chosen), self.families[family].paths[:1], name)
        return self._add(block, skipped=("kind",))

    def _add(self, block: Block, skipped: tuple[str, ...] = ()) -> Block:
        self.blocks[block.name] = block
        model = block.model
        descriptions = described(model)
        for name, info in model.model_fields.items():
            if name in skipped or info.exclude:
                continue
            path = f"{block.paths[0]}.{name}".lstrip(".")
            schema = self._type(
                info.annotation, [*info.metadata, *_field_validators(model, name)], path, block
            )
            schema = any_of(_SHORT_SETTINGS.get((block.name, name), [schema]))
            aliases = [alias for alias, meant in key_aliases(model).items() if meant == name]
            setting = Setting(
                name=name,
                aliases=(*aliases, *_OTHER_NAMES.get((block.name, name), ())),
                type=schema,
                required=info.is_required(),
                default=_default_of(model, name),
                description=info.description or descriptions.get(name) or self._summary_of(schema),
                owner=next(base for base in model.__mro__ if name in inspect.get_annotations(base)),
            )
            block.settings.append(setting)
        return block

    def _summary_of(self, schema: Schema) -> str:
        """A setting that holds a block needs no description of its own: it has the block's first sentence."""
        name = alternatives(schema)[0].get("$ref", "").removeprefix(DEFINITIONS)
        return re.split(r"(?<=\.) (?=[A-Z`])", self.blocks[name].summary)[0] if name in self.blocks else ""

    def _type(self, annotation: Any, metadata: Iterable[Any], path: str, parent: Block) -> Schema:
        origin, arguments, metadata = get_origin(annotation), get_args(annotation), list(metadata)
        for each in metadata:
            if isinstance(each, BeforeValidator) and each.json_schema_input_type is not PydanticUndefined:
                return self._type(each.json_schema_input_type, (), path, parent)
        if origin is Annotated:
            return self._type(arguments[0], [*arguments[1:], *metadata], path, parent)
        if origin in (Union, UnionType):
            return any_of(self._type(each, metadata, path, parent) for each in arguments)
        if annotation is NoneType:
            return _NULL
        if family := next((each.name for each in metadata if isinstance(each, Family)), None):
            _note(self.families[family].paths, path)
            return reference(family)
        if origin is tuple and arguments[-1] is Ellipsis:
            item = self._type(arguments[0], (), f"{path}[]", parent)
            # Every validator that runs before a list's lets a single item stand for the list.
            is_lenient = any(isinstance(each, BeforeValidator) for each in metadata)
            return any_of([_list(item), item, _NULL] if is_lenient else [_list(item)])
        if origin is tuple:
            size = len(arguments)
            return _list(self._type(arguments[0], (), path, parent)) | {"minItems": size, "maxItems": size}
        if origin is dict:
            return {
                "type": "object",
                "additionalProperties": self._type(arguments[1], (), f"{path}.NAME", parent),
            }
        if origin is None and isinstance(annotation, type) and issubclass(annotation, BaseModel):
            return self._block(annotation, path, parent)
        if origin is Literal:
            return {"enum": list(arguments)}
        if any(
            isinstance(each, WrapValidator) and each.func.__module__ == BetaTarget.__module__
            for each in metadata
        ):
            # A beta is annotated as a number, and its validator also takes a target.
            return any_of(
                [_scalar(annotation, metadata), {"enum": ["auto"]}, self._block(BetaTarget, path, parent)]
            )
        return _scalar(annotation, metadata)

    def _block(self, model: type[BaseModel], path: str, parent: Block) -> Schema:
        name = model.__name__
        if name in self.blocks and self.blocks[name].model is not model:
            name = f"{model.__module__}.{name}"
        if name in self.blocks:
            _note(self.blocks[name].paths, path)
        else:
            self._add(Block(name, model, summary(model), [path], parent.root))
        return reference(name)


def kind_aliases(family: str, kind: str) -> list[str]:
    """The other accepted names of a kind."""
    return [alias for alias, meant in KIND_ALIASES.get(family, {}).items() if meant == kind]


def alternatives(schema: Schema) -> list[Schema]:
    """The types that a type is the union of."""
    return schema.get("anyOf", [schema])


def any_of(schemas: Iterable[Schema]) -> Schema:
    """The union of types, flat and without duplicates."""
    found: list[Schema] = []
    for schema in schemas:
        found += [each for each in alternatives(schema) if each not in found]
    return found[0] if len(found) == 1 else {"anyOf": found}


def _note(paths: list[str], path: str) -> None:
    if path not in paths:
        paths.append(path)


def _field_validators(model: type[BaseModel], name: str) -> list[BeforeValidator]:
    validators = model.__pydantic_decorators__.field_validators.values()
    return [
        BeforeValidator(each.func)
        for each in validators
        if name in each.info.fields and each.info.mode == "before"
    ]


def _scalar(annotation: Any, metadata: list[Any]) -> Schema:
    """A string, number or boolean, with the limits of a number."""
    limits = [
        inner for each in metadata for inner in (each.metadata if isinstance(each, FieldInfo) else [each])
    ]
    limits = [
        each for each in limits if type(each).__name__ in ("Gt", "Ge", "Lt", "Le") and annotation is not str
    ]
    return TypeAdapter(Annotated[annotation, *limits] if limits else annotation).json_schema()


def _default_of(model: type[BaseModel], name: str) -> Any:
    if model is TrainOptions and name in CHOSEN:  # the field's default is the value that is chosen on CPUs
        return "auto"
    info = model.model_fields[name]
    return None if info.is_required() else _default(info.get_default(call_default_factory=True))


def _default(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return value.model_dump(mode="json", include=value.model_fields_set)
    return [_default(each) for each in value] if isinstance(value, tuple) else to_jsonable_python(value)
