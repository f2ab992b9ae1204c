import { redirect } from "@sveltejs/kit";

export const actions = {
  async default({ cookies, request }) {
    cookies.set("member", (await request.formData()).get("name"), { path: "/" });
    redirect(303, "/members");
  },
};
