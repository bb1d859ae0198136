"""The pictures of the manual, made from the real product: `make pictures` writes docs/pictures.

    shop_handlers.py, shop.py   a shop in an incident, on a real supervisor
    screenshots.py              dashboard.png and durable.png, from its dashboard in Chromium
    processes.py                processes.svg, from its running processes
    states.py                   states.svg, from the table of transitions

The command runs test_pictures.py with PICTURES set to that folder. Screenshots use the fonts of the machine.

Always true: a picture brings its own background, so it is legible on light and dark pages.
"""
