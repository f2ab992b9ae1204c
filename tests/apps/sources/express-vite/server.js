import express from "express";

const app = express();
app.use(express.static("dist"));
app.get("/greeting", (request, response) => response.json({ greeting: process.env.GREETING ?? "hello" }));
app.listen(process.env.PORT, process.env.HOST);
