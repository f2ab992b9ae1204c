// The change that `ctl init` prints.
export default { allowedActionOrigins: ["seeds.test"] };
