// sites.js centre|site: the page of the sites at a centre with one connected and one invited site, or at a site without its link.

const { person } = require("./hands.js");
const { look, openConsole, run } = require("./harness.js");

run(async (openTab) => {
  const page = await openConsole(openTab);
  const user = person(page, "keyboard");
  if (process.argv[2] === "centre") {
    await user.sees("Healthy", ".first");
    await user.follow("Sites");
    await user.sees(/1 of 2 sites connected.*shop-1.*Connected.*shop-2.*Invited.*never/s);
  } else {
    await user.sees("This site has no link to its centre", ".first");
    await user.follow("Sites");
    await user.sees(/This is the site shop-1.*No link.*stock.*strong/s);
  }
  await look(page, `sites-${process.argv[2]}`);
});
