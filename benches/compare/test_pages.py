"""Tests of the tables and the chart. `cargo test -p xtask` runs them."""

import unittest
from dataclasses import replace
from xml.etree import ElementTree

import chart
import counts
import pages
from results import Results, Sample, Setup


def example() -> Results:
    operations = {"ashlar": [200, 1800, 400], "MinIO": [800] * 3, "SeaweedFS": [200] * 3}
    setup = Setup("date", "commit", "machine", 3, 2, dict.fromkeys(operations, "version"))
    samples = [
        Sample("six", "put-1m", server, 2, count, 0, 5, count / 1024, count, 0)
        for server, counts in operations.items()
        for count in counts
    ]
    return Results(setup, samples)


class Pages(unittest.TestCase):
    def test_tables_show_median_spread_losses_and_failures(self) -> None:
        results = example()
        results.samples[0].errors = 7
        tables = pages.tables(results)
        self.assertIn("| MiB/s | 200 (100\N{EN DASH}900), 7 failed | 400 (400\N{EN DASH}400) |", tables)
        self.assertIn("| **0.50** | 2.00 |", tables)
        self.assertIn("| 1.00 / 1.00 / 1.00 s/GiB | 1,800 / 800 / 200 |", tables)

    def test_the_summary_includes_the_worst_workload(self) -> None:
        results = example()
        results.samples += [replace(sample, row=row, operations=1) for sample in results.samples for row in ["get-4k", "get-64k"]]
        summary = pages.summary(results)
        self.assertIn("| PUT 1 MiB, 16 clients | **0.50** | 2.00 |", summary)
        self.assertIn("| GET 4 KiB, 32 clients | 1.00 | 1.00 |", summary)
        self.assertNotIn("GET 64 KiB", summary)

    def test_the_page_shows_losses_and_failures_in_both_kinds_of_table(self) -> None:
        results = example()
        results.samples += [replace(sample, topology="six-tls", errors=1) for sample in results.samples]
        details = pages.details(results)
        self.assertIn("| **400 (400\N{EN DASH}400)** | 100 (100\N{EN DASH}100) |", details)
        self.assertIn("| **0.50** (0.25\N{EN DASH}2.25) |", details)
        self.assertIn("Failed requests: 9.", details)

    def test_counts_are_per_operation_and_omit_what_perf_cannot_count(self) -> None:
        results = example()
        for sample in results.samples:
            sample.counts = counts.parse_perf("# started\n\n800,,raw_syscalls:sys_enter,1,100,,\n<not supported>,,instructions,0,100,,\n")
        tables = pages.tables(results)
        self.assertIn("| p99 latency, ms | System calls |\n", tables)
        self.assertIn("| 2.00 / 1.00 / 4.00 |", tables)

    def test_an_interrupted_row_is_omitted(self) -> None:
        results = example()
        results.samples.pop()
        self.assertEqual(pages.tables(results), "")

    def test_a_loss_mirrors_an_equal_gain_in_the_chart(self) -> None:
        svg = ElementTree.fromstring(chart.draw(example()))
        loss, gain = (svg.findall(f"*[@fill='{color}']")[-1].attrib for color in chart.COLORS.values())
        self.assertEqual(loss["width"], gain["width"])
        self.assertEqual(int(loss["x"]) + int(loss["width"]), int(gain["x"]))

    @unittest.skipUnless(pages.PUBLISHED.exists(), "no results are published")
    def test_the_documentation_matches_the_published_results(self) -> None:
        for path, content in pages.generate(Results.load(pages.PUBLISHED)).items():
            self.assertEqual(path.read_text(), content, "regenerate it as benches/compare/README.md describes")


if __name__ == "__main__":
    unittest.main()
