"""Makes every aiohttp server append its routes to the file that PYBOINC_TEST_ROUTES names."""

import os

from aiohttp import web

_setup = web.AppRunner.setup


async def _record_and_set_up(runner: web.AppRunner) -> None:
    routes = runner.app.router.routes()
    with open(os.environ["PYBOINC_TEST_ROUTES"], "a") as file:
        file.write("".join(f"{route.method} {route.resource.canonical}\n" for route in routes))
    await _setup(runner)


web.AppRunner.setup = _record_and_set_up
