"use client";

import { useActionState, useEffect, useState } from "react";
import { order } from "./actions";

export default function Home() {
  const [isReady, setReady] = useState(false);
  const [details, setDetails] = useState("");
  const [receipt, submit] = useActionState(order, "");
  useEffect(() => setReady(true), []);
  const load = async () => setDetails((await import("./details")).default);
  return (
    <main>
      <h1>Seeds, edition-1</h1>
      <button id="more" disabled={!isReady} onClick={load}>More</button>
      <output>{details}</output>
      <form action={submit}><input name="seed" /><button>Order</button></form>
      <p id="receipt">{receipt}</p>
    </main>
  );
}
