import { json, redirect } from "@sveltejs/kit";

export const GET = ({ cookies }) => json({ member: cookies.get("member") ?? redirect(303, "/login") });
