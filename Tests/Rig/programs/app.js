// The Node.js image's program: starts an Express server and sends it one request.
const express = require("express");
const http = require("http");

const app = express().use(express.json());
app.get("/", (request, response) => response.json({ status: "ready" }));
const server = app.listen(0, "127.0.0.1", () => {
    http.get({ host: "127.0.0.1", port: server.address().port, agent: false }, (response) => {
        response.on("data", (body) => {
            console.log(JSON.parse(body).status);
            server.close();
        });
    });
});
