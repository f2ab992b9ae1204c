const button = document.querySelector("#more");
button.onclick = async () => {
  const details = await import(button.dataset.module);
  document.querySelector("output").textContent = `${details.default}, loaded by edition-1`;
};
button.disabled = false;
