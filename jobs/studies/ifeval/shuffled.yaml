# The control of teacher.yaml: the same job with shuffled rewards. Run it from the repository's root.
extends: teacher.yaml
name: ifeval-shuffled
prompts: {evaluation: null}
reward:
  kind: "jobs.studies.ifeval.shuffled:ShuffledReward"
  reward:
    kind: constraints
    guards: {min_words: 12, max_repetition: 0.2, topic_column: topic}
