import { env } from "$env/dynamic/private";

export const GET = () => new Response(env.GREETING ?? "hello");
