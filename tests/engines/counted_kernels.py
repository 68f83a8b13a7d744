"""A vLLM worker that counts the launches of rayflow's CPU kernels, and checks each draw against vLLM's sampler."""

from collections import Counter
from dataclasses import replace

import torch
from vllm.v1.sample.sampler import Sampler

from rayflow.models.cpu import launch, linear, logits, paged_attention, rms_norm, swiglu
from rayflow.models.vllm.cpu_worker import CpuWorker


class CountingWorker(CpuWorker):
    def load_model(self, *args, **kwargs):
        super().load_model(*args, **kwargs)
        self.counts, self.draw = Counter(), self.model_runner.sampler.forward
        for module in (linear, logits, paged_attention, rms_norm, swiglu):
            module.launch = self.counted_launch
        self.model_runner.sampler.forward = self.compared_draw

    def counted_launch(self, function, *arguments):
        self.counts[function.__name__] += 1
        launch.launch(function, *arguments)

    def compared_draw(self, logits, sampling_metadata):
        generators = {row: each.clone_state() for row, each in sampling_metadata.generators.items()}
        expected = Sampler()(logits.clone(), replace(sampling_metadata, generators=generators))
        found = self.draw(logits, sampling_metadata)
        assert torch.equal(found.sampled_token_ids, expected.sampled_token_ids)
        torch.testing.assert_close(found.logprobs_tensors.logprobs, expected.logprobs_tensors.logprobs)
        return found

    def take_counts(self):
        counts, self.counts = self.counts, Counter()
        return dict(counts)
