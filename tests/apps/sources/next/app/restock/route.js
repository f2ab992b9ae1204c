import { revalidatePath } from "next/cache";

export function POST() {
  revalidatePath("/stock");
  return new Response("Restocked");
}
