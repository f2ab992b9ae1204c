<?php
$path = parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH);

if ($path === '/') {
    echo '<link rel="stylesheet" href="/style.css"><h1>Seeds, edition-1</h1>';
} elseif ($path === '/greeting') {
    echo getenv('GREETING') ?: 'hello';
} elseif ($path === '/login' && isset($_POST['name'])) {
    session_start();
    $_SESSION['name'] = $_POST['name'];
    header('Location: /members');
} elseif ($path === '/login') {
    echo '<form method="post"><input name="name"></form>';
} elseif ($path === '/members') {
    session_start();
    if (isset($_SESSION['name'])) {
        echo 'Member ', htmlspecialchars($_SESSION['name']);
    } else {
        header('Location: /login');
    }
} elseif ($path === '/upload') {
    move_uploaded_file($_FILES['file']['tmp_name'], 'uploads/' . basename($_FILES['file']['name']));
    echo $_FILES['file']['size'];
} else {
    http_response_code(404);
}
