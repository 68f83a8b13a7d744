# The ranker, with the classifier's guard and EOS penalty.
reward:
  kind: ensemble
  members:
    - reward: {kind: ranker, model: runs/webnlg-ranker/04-train/model}
    - reward:
        kind: function
        function: "jobs.studies.recipe.plugins:zero"
        missing_eos_penalty: 5
        guards: {max_repetition: 0.03, penalty: 2, min_words: null, max_copied: null, min_topic_words: null}
