import os

from flask import Flask, abort, redirect, request, send_from_directory, session
from werkzeug.utils import secure_filename

app = Flask(__name__)
app.secret_key = os.environ["SECRET_KEY"]
app.config["UPLOAD_FOLDER"] = "uploads"
os.makedirs(app.config["UPLOAD_FOLDER"], exist_ok=True)


@app.before_request
def guard():
    if os.environ.get("MAINTENANCE") == "1":
        abort(503)
    if request.path.startswith("/members") and "name" not in session:
        abort(403)


@app.get("/")
def home():
    return '<link rel="stylesheet" href="/static/style.css"><h1>Seeds, edition-1</h1>'


@app.get("/greeting")
def greeting():
    return os.environ.get("GREETING", "hello")


@app.route("/login", methods=["GET", "POST"])
def login():
    if request.method != "POST":
        return '<form method="post"><input name="name"></form>'
    session["name"] = request.form["name"]
    return redirect("/members")


@app.get("/members")
def members():
    return {"member": session["name"]}


@app.get("/members/<name>")
def document(name):
    return send_from_directory("private", name, max_age=3600)


@app.post("/upload")
def upload():
    file = request.files["file"]
    file.save(os.path.join(app.config["UPLOAD_FOLDER"], secure_filename(file.filename)))
    return "Saved"


@app.get("/uploads/<name>")
def download(name):
    return send_from_directory(app.config["UPLOAD_FOLDER"], name)
