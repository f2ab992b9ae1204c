const { createServer } = require("node:http");
const { WebSocketServer } = require("ws");

// Other paths, including `/`, never get a response.
const server = createServer((request, response) => {
  if (request.url === "/chat") response.end("Chat, edition-1");
});
new WebSocketServer({ server }).on("connection", (socket) => {
  socket.on("message", (name) => socket.send(`${process.env.GREETING ?? "hello"} ${name}, from edition-1`));
});
server.listen(process.env.PORT, process.env.HOST);
