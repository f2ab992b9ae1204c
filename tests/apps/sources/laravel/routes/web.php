<?php
use Illuminate\Support\Facades\Route;

Route::get('/', fn () => '<h1>Seeds, edition-1</h1>');
Route::get('/greeting', fn () => env('GREETING', 'hello'));
Route::get('/login', fn () => '<form method="post">' . csrf_field() . '<input name="name"></form>');
Route::post('/login', function () {
    session(['member' => request('name')]);
    return response('', 302, ['Location' => '/members']);
});
Route::get('/members', fn () => session('member') ? e(session('member')) : response('', 302, ['Location' => '/login']));
Route::fallback(fn () => response('', 404));
