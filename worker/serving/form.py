"""Takes the file out of a form upload (`curl -F`), part by part. Starlette's `Request.form` would store it first."""

from __future__ import annotations

import logging
from http import HTTPStatus
from pathlib import PurePosixPath

from python_multipart.exceptions import FormParserError
from python_multipart.multipart import MultipartParser, parse_options_header

from worker.serving.requests import RequestError

logging.getLogger("python_multipart").setLevel(logging.ERROR)  # the caller gets the error, not the log


class FormReader:
    """Reads `multipart/form-data` that has one field, of any name. Its methods raise `RequestError` for other forms."""

    def __init__(self, boundary: bytes) -> None:
        self._content = bytearray()
        self._header = bytearray()
        self._fields = 0
        self._file_name = ""
        self._complete = False
        try:
            self._parser = MultipartParser(
                boundary,
                {
                    "on_part_begin": self._begin_field,
                    "on_header_value": lambda data, start, end: self._header.extend(data[start:end]),
                    "on_header_end": self._end_header,
                    "on_part_data": lambda data, start, end: self._content.extend(data[start:end]),
                    "on_end": self._end_form,
                },
            )
        except FormParserError:
            raise _make_error("has an invalid boundary") from None

    @classmethod
    def for_content_type(cls, header: str) -> FormReader | None:
        """A reader, or None if the header does not announce a form."""
        kind, options = parse_options_header(header)
        return cls(options.get(b"boundary", b"")) if kind == b"multipart/form-data" else None

    def feed(self, part: bytes) -> bytes:
        """The bytes of the file in the next part of the request."""
        self._content.clear()
        try:
            self._parser.write(part)
        except FormParserError:
            raise _make_error("is malformed") from None
        return bytes(self._content)

    def finish(self) -> str:
        """Check that the file is complete. Returns the ending of its name."""
        if not self._complete or not self._fields:
            raise _make_error("has no complete file")
        return PurePosixPath(self._file_name).suffix

    def _begin_field(self) -> None:
        self._fields += 1
        if self._fields > 1:
            raise _make_error("has more than one field")

    def _end_header(self) -> None:
        if name := parse_options_header(bytes(self._header))[1].get(b"filename"):
            self._file_name = name.decode(errors="replace")
        self._header.clear()

    def _end_form(self) -> None:
        self._complete = True


def _make_error(problem: str) -> RequestError:
    advice = "send one file, as `curl -F file=@photo.jpg` does, and put parameters into the URL"
    return RequestError(HTTPStatus.BAD_REQUEST, f"the form {problem}; {advice}")
