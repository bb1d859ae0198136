"""Pictures of the dashboard's pages."""

import base64
import io
from collections import Counter
from pathlib import Path
from typing import Final

from PIL import Image, ImageOps

from tests.support.browser import Browser

WINDOW: Final = (1250, 2000)  # so tall that no page scrolls
_SCALE: Final = 1.5
_SIZE: Final = "return [document.body.clientWidth, document.querySelector(arguments[0]).getBoundingClientRect().bottom]"


def keep(browser: Browser, down_to: str, path: Path) -> None:
    """Keep the page from its top to the end of an element, in a frame."""
    width, height = browser.script(_SIZE, down_to)
    clip = {"x": 0, "y": 0, "width": width, "height": int(height) + 16, "scale": _SCALE}
    shot = browser.driver.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip})
    picture = Image.open(io.BytesIO(base64.b64decode(shot["data"]))).convert("RGB")
    _with_palette(ImageOps.expand(picture, 2, "#c5cbd6")).save(path, optimize=True)


def _with_palette(picture: Image.Image) -> Image.Image:
    """*picture* in 256 colours, for a small file. Each is the commonest of those it replaces, so areas keep theirs."""
    small = picture.quantize(256, Image.Quantize.MAXCOVERAGE, dither=Image.Dither.NONE)
    pixels = Counter(zip(small.tobytes(), *(band.tobytes() for band in picture.split()), strict=True))
    commonest = {index: colour for (index, *colour), _ in reversed(pixels.most_common())}
    small.putpalette([part for index in range(256) for part in commonest.get(index, (0, 0, 0))])
    return small
