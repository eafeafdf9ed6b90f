"""An operator's list of boards and invitations."""

import pytest
from support.browser import NASTY, OPERATOR, VIEWER, board_row, guarded, log_in, open_board, write_roster
from support.lines import HOST, free_ports, paste

from neurofed.security.pki import Pki

pytestmark = pytest.mark.e2e


def confirm(page, label, name):
    open_board(page, name).get_by_role("button", name=f"{label} {name}", exact=True).click()
    page.locator("#ask").get_by_role("button", name=label).click()


def test_many_boards_are_a_list_in_which_only_an_operator_invites_and_removes(look, tmp_path, pictures):
    Pki.create(tmp_path / "pki", [HOST], ())
    write_roster(tmp_path / "runs", 11)
    port = free_ports()
    with guarded(
        tmp_path, "--tls-dir=pki/server", f"--public-address={HOST}:{port}", listen=f"127.0.0.1:{port}"
    ) as url:
        page, viewer = log_in(look.at(url), OPERATOR), log_in(look.at(url, width=390), VIEWER)
        assert NASTY in board_row(page, "pi-2").locator(".problem").inner_text()
        assert page.locator(".worker").count() == 10
        page.get_by_role("button", name="Show all 11").click()
        assert "10.0.0.11" in open_board(page, "pi-11").locator("[data-label=address]").inner_text()

        page.get_by_role("button", name="Add a board").click()
        page.get_by_role("button", name="Make the invitation").click()
        page.get_by_text("Waiting for the board").wait_for()
        assert paste(page.locator("#invite-steps code").inner_text(), tmp_path / "board").returncode == 0
        page.get_by_text("The board at 127.0.0.1 is installing").wait_for()
        page.screenshot(path=pictures / "line.png")
        page.get_by_role("button", name="Close").click()

        viewer.locator(".worker", has_text="installing").wait_for()
        assert viewer.evaluate("document.documentElement.scrollWidth") <= 390
        assert open_board(viewer, "pi-1").locator(".do button").count() == 0
        for action in ("pi-1/remove", "pi-12/withdraw", "pi-13/invite"):
            request = f"fetch('api/workers/{action}', {{method: 'POST', headers: {{'X-NeuroFed': '1'}}}})"
            assert viewer.evaluate(f"{request}.then((answer) => answer.status)") == 403

        confirm(page, "Withdraw", "pi-12")
        confirm(page, "Remove", "pi-1")
        page.get_by_role("button", name="Close").click()
        page.locator("#boards-all").wait_for(state="hidden")
        assert page.locator(".worker").count() == 10
        assert NASTY in board_row(page, "pi-2").inner_text()
        assert page.evaluate("window.hacked") is None
        page.close()
        viewer.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard and "403" not in heard]
