const { createServer } = require("node:http");
const { Server } = require("socket.io");

// Without a request handler, `GET /` never gets a response.
const server = createServer();
new Server(server).on("connection", (socket) => {
  socket.on("greet", (name, reply) => reply(`${process.env.GREETING ?? "hello"} ${name}, from edition-1`));
});
server.listen(process.env.PORT, process.env.HOST);
