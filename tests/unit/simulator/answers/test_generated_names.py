"""Files with a time in their names are matched with those of the baseline."""

import pytest
from pyboinc_simulator.answers.generated_names import GeneratedNames


@pytest.mark.parametrize(
    "template",
    [
        "{time}/fit_{case}.csv",
        "fit {case} {time}.csv",
        "fit_{case}_{time}.csv",
        "{case}/{time}.csv",
    ],
)
@pytest.mark.parametrize("finished_before_kill", [0, 2, 4])
def test_files_of_the_last_master_are_compared_case_by_case(template, finished_before_kill):
    def files_of(time, count=4):
        return {template.format(case=case, time=time): case for case in range(count)}

    baseline = files_of("20300101_11_59_10")
    names = GeneratedNames(baseline.keys(), [files_of("20300101_11_59_20").keys()])
    killed = dict.fromkeys(files_of("20300101_11_59_55", finished_before_kill), "old")
    restarted = killed | files_of("20300101_12_00_05")
    assert names.renamed(restarted) == names.renamed(baseline)
    assert len(names.renamed(baseline)) == 4


def test_names_that_repeat_are_kept():
    files = {"fit_1.csv": 1, "fit_2.csv": 2, "fit_3.csv": 3}
    expected = files.keys() - {"fit_3.csv"}
    assert GeneratedNames(expected, [expected]).renamed(files) == files
