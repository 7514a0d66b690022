"""The engine as an HTTP service: POST /distill takes a picture and returns its seed."""

import base64
import binascii
import io
import os
from typing import Any

import numpy as np
from engine import NotCheckerboard, Pixels, Seed, distill
from flask import Flask, request
from PIL import Image, UnidentifiedImageError
from werkzeug.exceptions import BadRequest, HTTPException

SIDES_PX, PIXELS_MAX = range(8, 2049), 1 << 21

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 8 << 20
app.json.sort_keys = False  # type: ignore[attr-defined]


def decode(data: object, width: object, height: object) -> Pixels:
    """Decodes a base64 PNG file or raw RGBA pixels. Alpha is ignored."""
    if not isinstance(data, str):
        raise BadRequest("imageData: must be a string")
    if not (isinstance(width, int) and isinstance(height, int) and width in SIDES_PX and height in SIDES_PX):
        raise BadRequest(f"width and height: must be {SIDES_PX.start} to {SIDES_PX.stop - 1} pixels")
    if width * height > PIXELS_MAX:
        raise BadRequest(f"width and height: more than {PIXELS_MAX} pixels")
    try:
        content = base64.b64decode(data.removeprefix("data:image/png;base64,"), validate=True)
        if len(content) == width * height * 4 and not content.startswith(b"\x89PNG"):
            return np.frombuffer(content, np.uint8).reshape(height, width, 4)[..., :3]
        with Image.open(io.BytesIO(content), formats=["PNG"]) as image:
            if image.size != (width, height):
                raise BadRequest(f"width and height: the PNG file has {image.width} and {image.height}")
            if image.mode.startswith("I"):  # 16-bit greyscale: keep the upper 8 bits
                return np.repeat((np.asarray(image) >> 8).astype(np.uint8)[..., None], 3, axis=2)
            return np.asarray(image.convert("RGB"))
    except (binascii.Error, UnidentifiedImageError) as error:
        raise BadRequest("imageData: neither a PNG file nor RGBA pixels in base64") from error
    except (OSError, SyntaxError) as error:
        raise BadRequest(f"imageData: {error}") from error


@app.post("/distill")
def handle_distill() -> Seed:
    """Takes JSON with imageData, width, height and assetType. Other fields are ignored."""
    job: dict[str, Any] = request.get_json(force=True)
    if not isinstance(job, dict):
        raise BadRequest("body: must be a JSON object")
    if job.get("assetType", "NoisyCheckerboard") != "NoisyCheckerboard":
        raise BadRequest("assetType: must be NoisyCheckerboard")
    return distill(decode(job.get("imageData"), job.get("width"), job.get("height")))


@app.errorhandler(HTTPException)
def http_error(error: HTTPException) -> tuple[dict[str, str | None], int]:
    return {"error": error.description}, error.code or 500


@app.errorhandler(NotCheckerboard)
def not_checkerboard(error: NotCheckerboard) -> tuple[dict[str, str], int]:
    return {"error": str(error)}, 422


if __name__ == "__main__":
    app.run(port=int(os.environ.get("PORT", "3000")))
