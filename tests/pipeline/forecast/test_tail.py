from statistics import NormalDist

import numpy as np
import pytest

from rayflow.pipeline.forecast.tail import predict_tail

POINTS = np.array([0.5, 0.75, 1.0])


@pytest.mark.parametrize(("median", "sigma"), [(0.02, 0.6), (0.2, 0.3), (0.3, 0.9)])
def test_the_shorter_half_of_log_normal_lengths_gives_the_longer_half(median, sigma):
    def survival(lengths):
        return np.array([1 - NormalDist(np.log(median), sigma).cdf(np.log(each)) for each in lengths])

    lengths = median * np.array([1, 1.3, 2, 3])
    found = predict_tail(median * POINTS, survival(median * POINTS), 256, lengths)
    assert found == pytest.approx(survival(lengths) / 0.5, abs=0.12)


@pytest.mark.parametrize("survival", [(1, 1, 0), (0, 0, 0), (1, 1, 1), (0.01, 0.01, 0.01)])
@pytest.mark.parametrize("greatest", [1e-6, 0.5, 1])
@pytest.mark.filterwarnings("error")
def test_any_observation_gives_a_survival_function(survival, greatest):
    found = predict_tail(greatest * POINTS, np.array(survival), 10**6, np.geomspace(greatest, 1, 20))
    assert found[0] == pytest.approx(1) and (np.diff(found) <= 1e-12).all() and found[-1] >= 0
