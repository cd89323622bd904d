"""The Access screen warns of user names that do not work everywhere."""

import pytest
from playwright.sync_api import expect

from .admin import fill, open_dialog
from .conftest import Open

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


def test_a_new_user_with_a_colon_gets_a_warning(open_page: Open) -> None:
    dialog = open_dialog(open_page("#/access?section=users"), "Create user")
    fill(dialog, {"Name": "svc:etl"})
    expect(dialog).to_contain_text("HTTP Basic")
    fill(dialog, {"Name": "etl"})
    expect(dialog).not_to_contain_text("HTTP Basic")


def test_a_principal_of_another_type_gets_a_warning(open_page: Open) -> None:
    dialog = open_dialog(open_page("#/access?section=acls"), "Add ACLs")
    fill(dialog, {"Principal": "svc:etl"})
    expect(dialog).to_contain_text("write User:svc:etl")
    fill(dialog, {"Principal": "User:svc:etl"})
    expect(dialog).not_to_contain_text("matches no client")
