# sentiment.yaml under its earlier name, for the run of jobs/configs/quickstart.yaml.
extends: sentiment.yaml
name: quickstart-judged
policy: {run: runs/quickstart}
