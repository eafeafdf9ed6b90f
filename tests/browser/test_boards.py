"""An operator's list of boards and invitations."""

import json
import time

import pytest
from support.browser import NASTY, OPERATOR, VIEWER, card, guarded
from support.lines import HOST, free_ports, paste

from neurofed.security.pki import Pki

pytestmark = pytest.mark.e2e


def write_roster(runs, count):
    row = {"chip": "vcu128", "cores": 4, "version": NASTY, "left": False, "seen_unix_s": time.time()}
    rows = {f"pi-{number}": row | {"address": f"10.0.0.{number}"} for number in range(1, count + 1)}
    rows["pi-2"] |= {"last_error": NASTY, "last_error_unix_s": time.time() + 1}
    runs.mkdir()
    (runs / "fleet.json").write_text(json.dumps(rows))


def log_in(page, token):
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")
    return page


def confirm(page, label, name):
    page.get_by_role("button", name=f"{label} {name}", exact=True).click()
    page.locator("#ask").get_by_role("button", name=label).click()


def test_many_boards_are_a_list_in_which_only_an_operator_invites_and_removes(look, tmp_path, pictures):
    Pki.create(tmp_path / "pki", [HOST], ())
    write_roster(tmp_path / "runs", 11)
    port = free_ports()
    with guarded(
        tmp_path, "--tls-dir=pki/server", f"--public-address={HOST}:{port}", listen=f"127.0.0.1:{port}"
    ) as url:
        page, viewer = log_in(look.at(url), OPERATOR), log_in(look.at(url, width=390), VIEWER)
        row = page.locator("#boards-rows tr", has_text="10.0.0.2")
        assert NASTY in row.locator("[data-label='last error']").inner_text()
        page.get_by_role("button", name="pi-3", exact=True).click()
        card(page, "pi-3").get_by_text("10.0.0.3").wait_for()

        page.get_by_role("button", name="Add a board").click()
        page.get_by_role("button", name="Make the line").click()
        page.get_by_text("Waiting for the board").wait_for()
        assert paste(page.locator("#invite-steps code").inner_text(), tmp_path / "board").returncode == 0
        page.get_by_text("The board at 127.0.0.1 is installing").wait_for()
        page.screenshot(path=pictures / "line.png")
        page.get_by_role("button", name="Close").click()

        viewer.locator("#boards-rows tr", has_text="installing").wait_for()
        assert viewer.evaluate("document.documentElement.scrollWidth") <= 390
        assert viewer.locator("#boards-rows .do button").count() == 0
        for action in ("pi-1/remove", "pi-12/withdraw", "pi-13/invite"):
            request = f"fetch('api/workers/{action}', {{method: 'POST', headers: {{'X-NeuroFed': '1'}}}})"
            assert viewer.evaluate(f"{request}.then((answer) => answer.status)") == 403

        confirm(page, "Withdraw", "pi-12")
        confirm(page, "Remove", "pi-1")
        page.locator("#boards-list").wait_for(state="hidden")
        assert page.locator("article.worker").count() == 10
        assert NASTY in card(page, "pi-2").inner_text()
        assert page.evaluate("window.hacked") is None
        page.close()
        viewer.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard and "403" not in heard]
