const express = require("express");
const session = require("express-session");
const multer = require("multer");

const storage = multer.diskStorage({
  destination: "uploads",
  filename: (request, file, done) => done(null, file.originalname),
});
const guard = (request, response, next) => (request.session.name ? next() : response.redirect("/login"));

const app = express();
app.use(session({ secret: process.env.SESSION_SECRET, resave: false, saveUninitialized: false }));
app.get("/", (request, response) => response.send("<h1>Seeds, edition-1</h1>"));
app.get("/greeting", (request, response) => response.send(process.env.GREETING ?? "hello"));
app.get("/login", (request, response) => response.send('<form method="post"><input name="name"></form>'));
app.post("/login", express.urlencoded(), (request, response) => {
  request.session.name = request.body.name;
  response.redirect("/members");
});
app.get("/members", guard, (request, response) => response.json({ member: request.session.name }));
app.use("/members", guard, express.static("private", { maxAge: "1h" }));
app.post("/upload", multer({ storage }).single("file"), (request, response) => response.json(request.file.size));
app.use("/uploads", express.static("uploads"));
app.listen(process.env.PORT, process.env.HOST);
