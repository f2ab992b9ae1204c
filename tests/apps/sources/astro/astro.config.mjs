import node from "@astrojs/node";

export default {
  output: "server",
  adapter: node({ mode: "standalone" }),
  // The change that `ctl init` prints.
  security: { allowedDomains: [{ hostname: "seeds.test" }] },
};
