"use server";

import { cookies } from "next/headers";
import { redirect } from "next/navigation";

export async function logIn(form) {
  (await cookies()).set("member", form.get("name"), { httpOnly: true });
  redirect("/members");
}

export async function order(previous, form) {
  return `Ordered ${form.get("seed")}`;
}
