# The sentiment job under its earlier name, for commands and configurations that name this file.
# `rayflow quickstart` runs demo.yaml.
extends: sentiment.yaml
name: quickstart
