import { useEffect, useState } from "react";
import { Form } from "react-router";

export const action = async ({ request }) => `Ordered ${(await request.formData()).get("seed")}`;

export default function Home({ actionData }) {
  const [isReady, setReady] = useState(false);
  const [details, setDetails] = useState("");
  useEffect(() => setReady(true), []);
  const load = async () => setDetails((await import("./details.js")).default);
  return (
    <>
      <h1>Seeds, edition-1</h1>
      <button id="more" disabled={!isReady} onClick={load}>More</button>
      <output>{details}</output>
      <Form method="post"><input name="seed" /><button>Order</button></Form>
      <p id="receipt">{actionData}</p>
    </>
  );
}
