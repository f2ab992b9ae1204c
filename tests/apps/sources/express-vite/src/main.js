import "./style.css";

const button = document.querySelector("#more");
button.onclick = async () => {
  document.querySelector("output").textContent = (await import("./details.js")).default;
};
button.disabled = false;
