<form method="POST"><input name="name" /></form>
