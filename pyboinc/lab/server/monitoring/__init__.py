"""Records a lab's state and load, and shows them on its page and in ``lab status``.

For example, ``status.py`` takes a snapshot of people, programs and computers.  ``status_text.py``
formats it as text, ``dashboard.py`` as HTML, and ``overview.py`` serves that page.
"""
