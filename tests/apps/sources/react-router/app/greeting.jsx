export const loader = () => new Response(process.env.GREETING ?? "hello");
