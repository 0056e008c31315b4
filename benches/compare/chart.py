"""Draws throughput ratios as SVG bars. The scale is logarithmic, so losses are as long as equal gains."""

from math import ceil, floor, log2

from results import Results, figure
from workloads import ROWS, TOPOLOGIES, Row

COLORS = {"MinIO": "#0b6fb8", "SeaweedFS": "#e69f00"}
LEGENDS = {"MinIO": "MinIO", "SeaweedFS": "SeaweedFS (does not sync writes)"}
LEFT, TOP, PANEL, MARGIN, ROW_HEIGHT, BAR = 235, 86, 330, 40, 32, 12


def text(x: float, y: float, content: str, anchor: str = "start", size: int = 12) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-size="{size}">{content}</text>'


def rectangle(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.0f}" height="{height:.0f}" fill="{color}"/>'


def draw(results: Results) -> str:
    """Only the topologies with default settings are drawn."""
    topologies = [topology for topology in results.topologies if TOPOLOGIES[topology].is_default]
    measured = [(topology, row) for topology in topologies for row in results.rows(topology)]
    rows = sorted({row for _, row in measured}, key=ROWS.index)
    powers = [-1, 1, *(log2(results.ratio(*case, rival)) for case in measured for rival in results.rivals(case[0]))]
    scale = range(floor(min(powers)), ceil(max(powers)) + 1)
    width, height = LEFT + 2 * PANEL, TOP + ROW_HEIGHT * len(rows) + 28
    shapes = [
        rectangle(0, 0, width, height, "#fff"),
        text(12, 24, "ashlar's throughput relative to other servers (below 1, ashlar is slower)", size=15),
    ]
    for index, rival in enumerate(rival for rival in COLORS if rival in results.setup.versions):
        x = 12 + 90 * index
        shapes += [rectangle(x, 37, BAR, BAR, COLORS[rival]), text(x + 18, 47, LEGENDS[rival])]
    for index, row in enumerate(rows):
        y = TOP + ROW_HEIGHT * index
        if index % 2 == 0:
            shapes.append(rectangle(0, y, width, ROW_HEIGHT, "#f4f5f7"))
        shapes.append(text(12, y + 20, row.title))
    for index, topology in enumerate(topologies):
        shapes += panel(results, topology, rows, scale, LEFT + PANEL * index)
    attributes = f'viewBox="0 0 {width} {height}" width="{width}" font-family="sans-serif" fill="#222"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {attributes}>', *shapes, "</svg>\n"])


def panel(results: Results, topology: str, rows: list[Row], scale: range, left: int) -> list[str]:
    def position(power: float) -> int:
        return round(left + MARGIN + (power - scale[0]) / (len(scale) - 1) * (PANEL - 2 * MARGIN))

    height, parity = ROW_HEIGHT * len(rows), position(0)
    shapes = [text(left + PANEL / 2, TOP - 10, TOPOLOGIES[topology].title, "middle", 14)]
    for power in scale:
        label = str(2**power) if power >= 0 else f"1/{2**-power}"
        shapes.append(rectangle(position(power), TOP, 1, height, "#e1e3e6"))
        shapes.append(text(position(power), TOP + height + 16, label, "middle", 11))
    for row in results.rows(topology):
        for index, rival in enumerate(results.rivals(topology)):
            ratio = results.ratio(topology, row, rival)
            x, y = position(log2(ratio)), TOP + ROW_HEIGHT * rows.index(row) + 4 + BAR * index
            offset, anchor = (4, "start") if ratio >= 1 else (-4, "end")
            shapes.append(rectangle(min(x, parity), y, abs(x - parity), BAR - 1, COLORS[rival]))
            shapes.append(text(x + offset, y + 9, figure(ratio), anchor, 10))
    return [*shapes, rectangle(parity, TOP, 1, height, "#222")]
