import { redirect } from "react-router";

export function loader({ request }) {
  const member = request.headers.get("Cookie")?.match(/member=(\w+)/)?.[1];
  return member ? Response.json({ member }) : redirect("/login");
}
