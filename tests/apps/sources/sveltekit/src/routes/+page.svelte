<script>
  import { enhance } from "$app/forms";
  import { onMount } from "svelte";

  let { form } = $props();
  let isReady = $state(false);
  let details = $state("");
  onMount(() => (isReady = true));
  const load = async () => (details = (await import("./details.js")).default);
</script>

<h1>Seeds, edition-1</h1>
<button id="more" disabled={!isReady} onclick={load}>More</button>
<output>{details}</output>
<form method="POST" use:enhance><input name="seed" /><button>Order</button></form>
<p id="receipt">{form?.receipt}</p>
