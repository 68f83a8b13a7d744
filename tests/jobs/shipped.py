"""Most shipped configurations differ only in their method, which packaging and node sizes do not depend on."""

from rayflow.config.load import read_settings, schema_of

_METHOD = ("name", "seed", "select", "pair", "train", "rounds", "evaluate", "reference", "score")
_SAMPLERS = ("engine", "model", "weaker_model", "sources")


def one_of_each_setup(paths):
    """The first configuration for each combination of models, data, reward and pools."""
    first = {}
    for path in paths:
        settings = {key: value for key, value in read_settings(path).items() if key not in _METHOD}
        settings["sample"] = [(settings.get("sample") or {}).get(key) for key in _SAMPLERS]
        first.setdefault((schema_of(path), repr(sorted(settings.items()))), path)
    return list(first.values())
