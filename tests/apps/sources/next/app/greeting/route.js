export function GET() {
  return new Response(process.env.GREETING ?? "hello");
}
