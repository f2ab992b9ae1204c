<?php
Route::post('/photos', fn () => request()->file('photo')->store('photos', 'public'));
