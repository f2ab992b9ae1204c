export async function GET({ session, redirect }) {
  const member = await session.get("member");
  return member ? Response.json({ member }) : redirect("/login");
}
