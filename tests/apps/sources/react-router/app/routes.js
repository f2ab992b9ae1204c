export default [{ index: true, file: "home.jsx" }, ...["greeting", "login", "members"].map((path) => ({ path, file: `${path}.jsx` }))];
