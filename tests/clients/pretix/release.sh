#!/bin/sh
set -e
python -m pretix migrate
# The first migration creates an admin with a well-known password. The update check is a setting
# in the database, and has no variable.
python -m pretix shell --no-imports --command '
from pretix.base.models import User
from pretix.base.settings import GlobalSettingsObject

for user in User.objects.filter(email="admin@localhost", is_active=True):
    if user.check_password("admin"):
        user.is_active = False
        user.save()
GlobalSettingsObject().settings.update_check_perform = False
'
