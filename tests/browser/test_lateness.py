"""The histogram of delays in the console, in a real Chromium."""

import time
import urllib.request
from random import Random

import pytest
from playwright.sync_api import expect

from tests.support.polling import wait_until

pytestmark = [pytest.mark.browser, pytest.mark.timeout(240)]


@pytest.fixture
def path(filled):
    filled.post_json("/api/v1/topics", {"name": "meters", "schema": {"n": "long"}, "configs": {"recovery.ms": "0"}})
    yield "/api/v1/topics/meters"
    request = urllib.request.Request(f"http://{filled.http}/api/v1/topics/meters", method="DELETE")
    urllib.request.urlopen(request, timeout=60).close()


def test_a_stream_with_late_events_shows_their_delays_and_the_advice(filled, path, open_page):
    def send(delays_ms):
        records = [{"value": {"n": ms}, "timestamp": int(1_000 * time.time()) - ms} for ms in delays_ms]
        filled.post_json(f"{path}/records", {"records": records})

    random = Random(1)
    send([0])
    wait_until(lambda: filled.get_json(f"{path}/watermark")["tick"])
    send([int(random.lognormvariate(7, 1.3)) for _ in range(2_000)])
    found, page = filled.get_json(f"{path}/lateness"), open_page("#/stream?topic=meters")
    page.click(".lateness summary")
    expect(page.locator(".lateness svg")).to_be_visible()
    expect(page.locator(".lateness code")).to_contain_text(f"lateness.ms={found['suggested_lateness_ms']}")
    expect(page.locator(".lateness rect")).to_have_count(len(found["buckets"]))
    page.click("#topics button:has-text('weather')")
    expect(page.locator(".lateness")).to_be_hidden()
