# rso-sft-dpo.yaml under its earlier name, for commands and configurations that name this file.
# It is not the recommended method. That is the recipe, which `rayflow init` writes (rayflow/docs/choose-a-method.md).
extends: rso-sft-dpo.yaml
name: recommended
