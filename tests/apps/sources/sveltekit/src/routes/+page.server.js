export const actions = {
  default: async ({ request }) => ({ receipt: `Ordered ${(await request.formData()).get("seed")}` }),
};
